-- Definitions, then one case a line: a query of one column, and after `-- ` its sorted rows.
SET 'table.local-time-zone' = 'Asia/Tokyo';
CREATE FUNCTION words(text STRING) RETURNS TABLE (word STRING, number INT) IMMUTABLE LANGUAGE wasm USING FILE 'examples/functions/text.wat';
CREATE FUNCTION Split(list ARRAY<BIGINT>) RETURNS TABLE (item BIGINT) IMMUTABLE STRICT LANGUAGE wasm AS 'same' USING FILE 'engine/tests/data/functions.wat';
CREATE FUNCTION slowly(n BIGINT) RETURNS BIGINT IMMUTABLE STRICT LANGUAGE wasm USING FILE 'engine/tests/data/functions.wat';
CREATE FUNCTION same(r ROW<b BOOLEAN, d DECIMAL(5, 2), s ARRAY<STRING>, at TIMESTAMP>) RETURNS ROW<b BOOLEAN, d DECIMAL(5, 2), s ARRAY<STRING>, at TIMESTAMP(1)> IMMUTABLE LANGUAGE wasm USING FILE 'engine/tests/data/functions.wat';
CREATE FUNCTION difference(n BIGINT, id BIGINT) RETURNS BIGINT RETURN N - id;
CREATE FUNCTION twice(n BIGINT) RETURNS BIGINT RETURN difference(n, -n);
CREATE FUNCTION is_steady(x DOUBLE) RETURNS BOOLEAN RETURN x = x AND x - x = 0;
CREATE FUNCTION noise() RETURNS DOUBLE RETURN random();
CREATE FUNCTION half(x DOUBLE) RETURNS DOUBLE RETURN x / 2;
CREATE FUNCTION rounded(x DOUBLE) RETURNS INT RETURN x;
CREATE FUNCTION share(n BIGINT, parts BIGINT) RETURNS BIGINT RETURN CASE WHEN parts = 0 THEN n ELSE 12 / parts END;
CREATE FUNCTION divides(n BIGINT) RETURNS BOOLEAN RETURN n <> 0 AND 3 % n = 0;
CREATE FUNCTION hour_of(unit STRING, at TIMESTAMP_LTZ) RETURNS INT RETURN hour(date_trunc(unit, at));
CREATE FUNCTION is_past(y INT) RETURNS BOOLEAN RETURN y < year(current_date);
CREATE FUNCTION shield(n BIGINT) RETURNS BIGINT RETURN coalesce(n, -1);
CREATE TABLE t (id BIGINT, n AS nullif(slowly(id), 4), m AS twice(id + 1), body AS CASE id WHEN 1 THEN 'é b' WHEN 2 THEN '' WHEN 3 THEN ' b' END)
WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '4');

SELECT `DIFFERENCE`(id, n) FROM t -- -1 -3 -4 NULL
SELECT shield(n + m) FROM t -- -1 14 18 6
SELECT twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(twice(id)))))))))))))))))))) FROM t WHERE id = 1 -- 1048576
SELECT is_steady(random()) AND is_steady(r) FROM (SELECT noise() AS r FROM t) -- true true true true
SELECT count(DISTINCT noise()) FROM t -- 4
SELECT half(id) + rounded(1.7) FROM t WHERE id = 1 -- 2.5
SELECT share(id, 0) + share(id, id - 1) FROM t -- 14 2 8 9
SELECT id FROM t WHERE divides(id - 1) -- 2 4
SELECT hour_of('hour', to_timestamp_ltz(id * 3600, 0)) FROM t -- 10 11 12 13
SELECT is_past(id * 1500) FROM t -- false false false true
SELECT twice(id % 2) + slowly(sum(twice(id))) FROM t GROUP BY twice(id % 2) -- 18 24
SELECT id FROM t AS a WHERE EXISTS (SELECT 1 FROM t AS b WHERE b.id = twice(a.id)) -- 1 2
SELECT a.id FROM t AS a JOIN (VALUES (twice(1))) AS b (id) ON a.id = b.id WHERE slowly(a.id + 10) > 0 -- 2
SELECT slowly(n) FROM t -- 12 16 4 NULL
SELECT concat_ws('/', r.b, r.d, r.s[2], EXTRACT(MICROSECOND FROM r.at)) FROM (SELECT same(named_struct('b', n > 2, 'd', id / 4.0, 's', ARRAY[body, 'x' || n], 'at', TIMESTAMP '2026-01-01 00:00:00.25')) AS r FROM t WHERE id < 4) -- 0.50/200000 false/0.25/x2/200000 true/0.75/x6/200000
SELECT id || word || number FROM t, LATERAL TABLE(words(body)) -- 1b2 1é1 3b1
SELECT id || coalesce(u.w, '-') FROM t LEFT JOIN LATERAL TABLE(words(t.body)) AS u (w, i) ON TRUE -- 1b 1é 2- 3b 4-
SELECT id FROM t LEFT JOIN LATERAL TABLE(words(body)) ON TRUE WHERE word IS NULL -- 2 4
SELECT id || coalesce(word, '-') FROM t LEFT JOIN LATERAL TABLE(words(body)) ON number = 2 -- 1b 2- 3- 4-
SELECT word || item FROM t CROSS JOIN LATERAL words(body) AS w, LATERAL TABLE(split(ARRAY[w.number, 7])) WHERE id = 3 -- b1 b7
SELECT item FROM (SELECT sum(id) AS total FROM t), LATERAL TABLE(split(ARRAY[total, NULL])) -- 10 NULL
SELECT word || item FROM TABLE(words('x y')), split(ARRAY[5]) -- x5 y5
