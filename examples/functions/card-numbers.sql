-- Finds card numbers in messages, with two functions in WebAssembly and one in SQL.
--   tiderace run examples/functions/card-numbers.sql -D module=examples/functions/text.wat
CREATE FUNCTION words(text STRING) RETURNS TABLE (word STRING, number INT) IMMUTABLE LANGUAGE wasm USING FILE '${module}';
CREATE FUNCTION is_card_number(text STRING) RETURNS BOOLEAN IMMUTABLE LANGUAGE wasm USING FILE '${module}';
CREATE FUNCTION masked(card STRING) RETURNS STRING RETURN lpad(right(card, 4), length(card), '*');

CREATE TABLE messages (id BIGINT, body AS 'please charge ' || CAST(4000000000000000 + id AS STRING) || ' today')
WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '30');

SELECT id, number, masked(word) AS card
FROM messages, LATERAL TABLE(words(body))
WHERE is_card_number(word);
