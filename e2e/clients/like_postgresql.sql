-- Each line must give the same names, types and values as on PostgreSQL, where `items` is a materialized view too.
SELECT attname, attnum, atttypid, atttypid::regtype::text, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'items'::regclass AND attnum > 0 ORDER BY attnum DESC
SELECT c.relname, (SELECT string_agg(attname, ',' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0) FROM pg_class c WHERE relname LIKE 'item_'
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
SELECT j -> 'b' = '[1,2]' AS a, j -> 'n' AS b, j -> 'n' IS NULL AS c, j ->> 'n' AS d, j -> 'k' AS e, j -> 'b' -> -1 AS f, j -> 'b' -> '0' AS g, j #>> '{b,0}' AS h, (j -> 'k')::int + 1 > 2 AS i FROM (SELECT '{"b": [1, 2], "n": null, "k": 1, "k": 2}'::jsonb AS j) t
SELECT '{"bb": 1.50, "c": [1e2, -0.0, 1.5e-3, "\u00e9\n"], "a": 1, "a": 12345678901234567890.5}'::jsonb::text AS a, '{"k": 1, "k": 2}'::json ->> 'k' AS b, jsonb_pretty('{"a": [1, {}], "b": []}')
SELECT j::text AS t FROM (VALUES ('10'::jsonb), ('9'), ('-2'), ('-10.5'), ('-10'), ('0'), ('0.01'), ('"b"'), ('"ab"'), ('null'), ('true'), ('false'), ('[]'), ('[2]'), ('[1,1]'), ('{}'), ('{"b":1}'), ('{"aa":1}'), (NULL)) v (j) ORDER BY j
SELECT j, count(*), count(DISTINCT j) AS one, rank() OVER (ORDER BY j DESC) FROM (VALUES ('{"a":10,"b":2}'::jsonb), ('{"b": 2.0, "a": 10}'), ('{"a":9,"b":2}')) v (j) GROUP BY j ORDER BY j
SELECT '[1,10]'::jsonb AS j UNION SELECT '[1.0, 10]' UNION SELECT '[1,9]' ORDER BY 1
SELECT '1.0'::jsonb AS j INTERSECT SELECT to_jsonb(id) FROM items
SELECT DISTINCT ON (to_jsonb(id % 11)) id, to_jsonb(id % 11) AS j FROM items ORDER BY to_jsonb(id % 11), id
SELECT id FROM items WHERE to_jsonb(price) IN (SELECT jsonb_array_elements('[1, 2.5]')) OR to_jsonb(id) BETWEEN '99' AND '100' ORDER BY 1
SELECT a.id FROM items a JOIN items b ON to_jsonb(a.price) = to_jsonb(b.id) WHERE b.id < 3 ORDER BY 1
SELECT j, j || '[3]' AS a, nullif(j, '[2.0]'), CASE j WHEN '[1.0]' THEN 'one' END AS b, j = ANY (ARRAY['[2.00]'::jsonb]) AS c, pg_typeof(j)::text FROM (SELECT CASE WHEN id = 1 THEN jsonb_build_array(id) ELSE '[ 2 ]' END AS j FROM items WHERE id < 3) t ORDER BY 1
SELECT j ? 'a' AS a, j -> 'b' ? 'x' AS b, j ?| ARRAY['z', 'b'] AS c, j ?& '{a,z}' AS d, j - 'a' AS e, (j -> 'b') - 0 AS f, j - ARRAY['a', 'b'] AS g, j #- '{b,-1}' AS h FROM (SELECT '{"a": null, "b": ["x", 2]}'::jsonb AS j) t
SELECT jsonb_set(j, '{b,0}', '{"y": 1}') AS a, jsonb_set(j, '{c}', '1') AS b, jsonb_set(j, '{c}', '1', false) AS c, jsonb_set(j, '{b,9}', '3') AS d, jsonb_set(j, '{x,y}', '3') AS e, jsonb_strip_nulls(j), j @> k AS f FROM (SELECT '{"a": null, "b": ["x", null]}'::jsonb AS j, '{"b": [null]}'::jsonb AS k) t
SELECT * FROM jsonb_each('{"bb": "x", "c": null}') WITH ORDINALITY
SELECT id, e.* FROM items, json_each_text(json_build_object('a', name, 'b', NULL)) e WHERE id = 2
SELECT jsonb_object_agg(key, value), array_agg(value ORDER BY value), jsonb_agg(k) FROM jsonb_each('{"a": 10, "b": 9}'), jsonb_object_keys('{"x": 1, "x": 2}') k
SELECT id FROM items, jsonb_array_elements(jsonb_build_array(jsonb_build_object('n', id))) e WHERE id < 9 AND e @> '{"n": 4}'
SELECT to_jsonb(ARRAY[1.5::float8, 'NaN']) AS a, to_json('\x01ff'::bytea) AS b, to_json(INTERVAL '1 day 2 hours') AS c, json_build_array(TIMESTAMP '2024-01-30 10:00:00.5', '2024-06-30 10:00:00+00'::timestamptz, DATE '2024-01-30', true)::text AS d, (INTERVAL '26 hours')::text AS e, to_json('[1]'::json::text) AS f
SELECT u = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11' AS a, coalesce(NULL, u) AS b, ARRAY[u] AS c, u::text = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11' AS d, u = ANY ('{A0EEBC999C0B4EF8BB6D6BB9BD380A11}') AS e, u || '!' AS f FROM (SELECT 'a0eebc999c0b4ef8bb6d6bb9bd380a11'::uuid AS u FROM items WHERE id = 1) t
SELECT d FROM generate_series(DATE '2024-03-30', DATE '2024-04-01', INTERVAL '12 hours') d
SELECT * FROM generate_series(TIMESTAMP '2024-01-31', '2024-04-30'::timestamp, INTERVAL '1 month')
SELECT setting, unit, vartype, format_type(1114, 3), (SELECT catcode::text FROM pg_get_keywords() WHERE word = 'select') FROM pg_settings WHERE name IN ('work_mem', 'lock_timeout') ORDER BY name
SELECT jsonb_agg(DISTINCT id % 11), json_agg(DISTINCT id % 3 ORDER BY id % 3 DESC), ('[1, [2]]'::jsonb)[1] AS a, row_to_json(ROW(1, 'a')) FROM items
WITH RECURSIVE r (j, n) AS (SELECT '[]'::jsonb, 0 UNION ALL SELECT j || '[1]', n + 1 FROM r WHERE n < 2) SELECT j FROM r
SELECT json_agg(t), array_agg(id), string_agg(name, ',') FROM (SELECT id, name FROM items WHERE id < 12 ORDER BY id % 3, price DESC) t
WITH t AS (SELECT id, id % 2 AS k FROM items WHERE id < 9 ORDER BY name DESC LIMIT 5) SELECT k, jsonb_agg(id), count(*) FROM t WHERE id > 4 GROUP BY k ORDER BY k
SELECT id, (SELECT coalesce(json_agg(t), '[]') FROM (SELECT b.id FROM items b WHERE b.id % 100 = a.id AND b.id < 400 ORDER BY b.price DESC) t) AS parts FROM items a WHERE id < 3 ORDER BY id
SELECT a.id, p.parts FROM items a LEFT JOIN LATERAL (SELECT json_agg(t.id) AS parts FROM (SELECT b.id FROM items b WHERE b.id % 100 = a.id ORDER BY b.price DESC LIMIT 3) t) p ON true WHERE a.id < 3 ORDER BY 1
SELECT * FROM (SELECT id FROM (SELECT * FROM items ORDER BY id % 7, id DESC) s WHERE id < 50) t LIMIT 9
SELECT a.id, to_jsonb(b) FROM items a LEFT JOIN items b ON b.id = a.id + 2999 WHERE a.id < 3 ORDER BY 1
SELECT b.id, json_agg(a) FROM items a RIGHT JOIN items b ON a.id = b.id + 2999 WHERE b.id < 3 GROUP BY 1 ORDER BY 1
SELECT ARRAY[id] && '{1,5}' AS a, ARRAY[name] @> '{"item 1"}' AS b, ARRAY[id, NULL] @> ARRAY[NULL]::int8[] AS c, ARRAY[id, NULL] <@ ARRAY[1, NULL]::int8[] AS d, format('%I', 'user') FROM items WHERE id = 1
SELECT DISTINCT ARRAY[j] AS a FROM (VALUES ('10'::jsonb), ('9'), ('9.0')) v (j) ORDER BY 1
SELECT id, row_number() OVER (), lag(id) OVER (), count(*) OVER () FROM (SELECT id FROM items WHERE id < 7 ORDER BY id % 3, price DESC) t ORDER BY 1
SELECT * FROM generate_series('2024-10-26 02:30'::timestamptz, '2024-10-29'::timestamptz, '1 day')
SELECT id, b.*, to_jsonb(b) FROM (SELECT id FROM items WHERE id < 4) a LEFT JOIN (SELECT nullif(id, 1) AS k FROM items WHERE id < 3) b ON a.id = coalesce(k, 1) ORDER BY 1
WITH a (x) AS (VALUES (NULL), (2::int8), (3)), b (y) AS (VALUES (NULL), (2::int8), (4)) SELECT *, to_jsonb(a) AS l, row_to_json(b.*) AS r FROM a FULL JOIN b ON coalesce(x, 0) = coalesce(y, 0) ORDER BY x, y
SELECT *, to_jsonb(p) FROM items a LEFT JOIN LATERAL (SELECT nullif(b.id, 3000) AS k FROM items b WHERE b.id = a.id + 2999) p ON true WHERE a.id < 3 ORDER BY 1
SELECT *, to_jsonb(items) FROM (VALUES (1), (0)) v (id) LEFT JOIN items USING (id) ORDER BY 1
SELECT id, row_number() OVER (), rank() OVER (), count(*) OVER () AS n FROM (SELECT id FROM items WHERE id < 7 ORDER BY id % 3, price DESC) t ORDER BY 1
SELECT id, row_number() OVER (), sum(id::int4) OVER (ROWS UNBOUNDED PRECEDING), max(id) OVER (ROWS 1 PRECEDING), count(*) OVER (RANGE CURRENT ROW) FROM (SELECT id FROM items WHERE id < 7 ORDER BY id % 3, price DESC) t
SELECT id, count(*) OVER () FROM (SELECT id FROM items WHERE id < 20 ORDER BY id % 3, price DESC) t LIMIT 4 OFFSET 2
SELECT json_agg(t) FROM (SELECT id, lag(id) OVER (), cume_dist() OVER () = 1 AS b FROM (SELECT id FROM items ORDER BY id DESC LIMIT 3) s) t
SELECT id, max(id) OVER (PARTITION BY id % 2 ROWS UNBOUNDED PRECEDING) FROM (SELECT id FROM items WHERE id < 5 ORDER BY id DESC) t ORDER BY 1
SELECT array_agg(id), string_agg(name, ',' ORDER BY name), length(string_agg(name, '; '))::int8 AS n FROM (SELECT id, name FROM items WHERE id < 5 ORDER BY id DESC) t
SELECT array_remove(a, NULL) AS b, array_remove(a, '1.0') AS c, array_remove(a, '[ 2 ]'::jsonb) AS d FROM (VALUES (1, ARRAY['1'::jsonb, NULL, '[2]', '1']), (2, NULL), (3, ARRAY['1'::jsonb])) v (n, a) ORDER BY n
SELECT to_json(id) || '1' AS a FROM items WHERE id = 1
SELECT * FROM (SELECT id, max(name), count(*) FROM items WHERE id < 3 GROUP BY id) a JOIN (SELECT id, name FROM items) b USING (id) ORDER BY 1
WITH t AS (SELECT id::text, upper(name) FROM items WHERE id < 12 ORDER BY id LIMIT 3) SELECT id, t.upper, to_jsonb(t) FROM t
SELECT id, row_number FROM (SELECT *, row_number() OVER (ORDER BY id DESC) FROM items WHERE id < 3) t ORDER BY 1
SELECT * FROM (VALUES (0), (1)) v LEFT JOIN (SELECT id AS column1, name FROM items) i USING (column1) ORDER BY 1
SELECT * FROM (VALUES (0::int8), (1)) z NATURAL LEFT JOIN (SELECT id AS column1, name FROM items) i ORDER BY 1
SELECT *, to_jsonb(b) FROM (SELECT id - 1 AS id, id AS x FROM items WHERE id < 3) z LEFT JOIN (SELECT id, name FROM items) b USING (id) ORDER BY 1
SELECT indkey, indoption, indcollation[0] IS NOT NULL FROM pg_index WHERE indexrelid = 'items_by_name'::regclass
SELECT 'trigger'::regtype::oid, typname FROM pg_type WHERE typinput = 'array_in(cstring,oid,integer)'::regprocedure AND typelem = 23 AND typname LIKE '\_%'
SELECT DISTINCT has_function_privilege(oid, 'EXECUTE') FROM pg_proc WHERE proname = 'array_in'
