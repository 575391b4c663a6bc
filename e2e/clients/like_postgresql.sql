-- Each line must give the same names, types and values as on PostgreSQL, where `items` is a materialized view too.
SELECT attname, attnum, atttypid, atttypid::regtype::text, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'items'::regclass AND attnum > 0 ORDER BY attnum DESC
SELECT c.relkind, (SELECT string_agg(attname, ',' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0) FROM pg_class c WHERE relname LIKE 'item_'
SELECT i.indkey::text, i.indkey[0], k.n, a.attname FROM pg_index i, unnest(indkey) WITH ORDINALITY k (number, n) JOIN pg_attribute a ON attnum = number WHERE attrelid = indrelid AND indexrelid = 'public.items_by_name'::regclass ORDER BY 3
SELECT generate_subscripts(indkey, 1), unnest(indkey), (information_schema._pg_expandarray(indkey)).n, pg_get_indexdef(indexrelid) FROM pg_index WHERE indexrelid = to_regclass('items_by_name')
SELECT t.typname, e.typname, t.typreceive::text, p.proname FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem JOIN pg_proc p ON p.oid = t.typsend WHERE t.oid IN (16, 23, 1007, 1184, 1700, 2950) ORDER BY e.typname NULLS FIRST, 1
SELECT typcategory, count(*), bool_and(typlen > 2), array_agg(DISTINCT typlen) FILTER (WHERE oid <> 20) FROM pg_type WHERE oid = ANY ('{16,20,21,23,25}') GROUP BY 1 HAVING max(typlen) > 0 ORDER BY 1
SELECT t.typname, row_number() OVER (PARTITION BY typcategory ORDER BY typlen DESC) FROM pg_type t LEFT JOIN pg_enum e ON enumtypid = t.oid WHERE e.oid IS NULL AND typname ~ '^(int[248]|bool)$' ORDER BY 1 LIMIT 3 OFFSET 1
WITH RECURSIVE r (oid, depth) AS (SELECT 1007::oid, 0 UNION ALL SELECT typelem, depth + 1 FROM r JOIN pg_type USING (oid)) SELECT * FROM r
SELECT nspname FROM pg_namespace n WHERE NOT EXISTS (SELECT 1 FROM pg_class WHERE relnamespace = n.oid AND relname = 'items') INTERSECT SELECT unnest(current_schemas(true))
SELECT count(*), max(enumlabel::text), 1 NOT IN (2, NULL) AS a, 1 <> ALL (ARRAY[2, 3]) AS b, ARRAY(SELECT x FROM generate_series(3, 1, -1) x) FROM pg_enum
SELECT set_config('application_name', 'x', false), * FROM current_schema()
SELECT current_setting('application_name'), pg_catalog.upper(name), id OPERATOR(pg_catalog.+) 1 AS next FROM items WHERE id = 1
SELECT json_agg(t ORDER BY id DESC), json_agg(name) FILTER (WHERE id > 5) AS none, json_object_agg(id, price) FROM items t WHERE id < 3
SELECT row_to_json(t), to_json(t.*) AS again FROM (SELECT id, json_build_array(name, NULL, true) AS "Parts" FROM items WHERE id = 1) t
SELECT json_build_object('a', 1, 2, '{"b": [1]}'::json, 'c', '[1]', 'd', (SELECT coalesce(json_agg(id), '[]') FROM items WHERE id < 0))
SELECT json_build_object('a', coalesce(g.ids, '[]'), 'b', g.ids -> 0) FROM items i LEFT JOIN (SELECT id, json_agg(id) AS ids FROM items WHERE id = 1 GROUP BY id) g ON g.id = i.id WHERE i.id < 3 ORDER BY i.id
SELECT '{"a": [1, {"b": 2.0}]}'::jsonb @> '{"a": [{"b": 2}]}' AS a, '[1]'::jsonb <@ '[[1]]' AS b, ARRAY[1, 2] && ARRAY[2] AS c, ARRAY[1] @> ARRAY[2] AS d
SELECT jsonb_array_length('[1, [2, 3]]'), json_typeof('"x"'), json_extract_path_text('{"a": ["x", "y"]}', 'a', '-1'), json_extract_path('[{"a": 1}]', '0')
SELECT e FROM json_array_elements_text('["a", 1, null]') e
SELECT e ->> 'a' AS a, json_build_array(e) FROM items, json_array_elements(json_build_array(json_build_object('a', id))) e WHERE id = 4
SELECT value FROM json_array_elements('[1, {"a": 2}]')
SELECT format('%s|%5s|%-3L|%I|%1$s|100%%', id, price, 'it''s', name), width_bucket(price, 0, 0.75, 3) FROM items WHERE id < 5 ORDER BY id
SELECT 'A0EEBC999C0B4EF8BB6D6BB9BD380A11'::uuid, 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid::text AS plain
SELECT d FROM generate_series(TIMESTAMP '2024-01-30', TIMESTAMP '2024-02-01', '1 day') d
SELECT * FROM generate_series('2024-03-30'::timestamptz, '2024-04-01'::timestamptz, '1 day')
SELECT generate_series(TIMESTAMP '2024-01-01', TIMESTAMP '2024-01-01 01:00', '30 minutes')
SELECT json_array_length('{"b": [1, 2]}'::json -> 'b'), json_typeof('{"b": "x"}'::json #> '{b}'), e FROM json_array_elements('{"b": [1, 2]}'::json -> 'b') e
SELECT '{"y": "z"}'::jsonb -> 'y' = '"z"'::jsonb AS a, '10'::jsonb > '9' AS b, '{"a": 1, "b": 2}'::jsonb || '{"a": 3}' = '{"b":2,"a":3.0}' AS c, '{"b": [1]}'::jsonb -> 'b' @> '[1]' AS d
SELECT array_to_json(array_agg(row_to_json(t))), ARRAY[1, NULL] && ARRAY[NULL]::int[] AS a FROM (SELECT id FROM items WHERE id = 1) t
SELECT '{a0eebc999c0b4ef8bb6d6bb9bd380a11}'::uuid IN ('A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11')
SELECT tableoid, age(xmin) >= 0 FROM pg_namespace WHERE nspname = 'public'
SELECT name || to_json(id) AS a, jsonb_build_object('a', id) || jsonb_build_object('b', 2) = '{"a": 1, "b": 2}' AS b FROM items WHERE id = 1
