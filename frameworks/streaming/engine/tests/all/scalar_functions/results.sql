-- PostgreSQL's half of the comparison in postgres.rs.

-- Strings sort by code point, and letters beyond ASCII have a case.
CREATE DATABASE functions TEMPLATE template0 LOCALE_PROVIDER builtin BUILTIN_LOCALE 'C.UTF-8';
\connect functions
SET client_min_messages = error;

-- A form that does not depend on the exact type: numbers have no trailing zeros, and all times are microseconds.
CREATE FUNCTION canonical(x text) RETURNS json RETURN to_json(x);
CREATE FUNCTION canonical(x boolean) RETURNS json RETURN to_json(x::text);
CREATE FUNCTION canonical(x numeric) RETURNS json RETURN to_json(trim_scale(x)::text);
CREATE FUNCTION canonical(x int) RETURNS json RETURN to_json(x::text);
CREATE FUNCTION canonical(x bigint) RETURNS json RETURN to_json(x::text);
CREATE FUNCTION canonical(x float8) RETURNS json RETURN CASE WHEN x IS NOT NULL THEN json_build_object('double', x::text) END;
CREATE FUNCTION canonical(x bytea) RETURNS json RETURN to_json('X''' || encode(x, 'hex') || '''');
CREATE FUNCTION canonical(x json) RETURNS json RETURN to_json(x::text);
CREATE FUNCTION canonical(x jsonb) RETURNS json RETURN to_json(x::text);
CREATE FUNCTION canonical(x timestamptz) RETURNS json RETURN canonical(extract(epoch FROM x) * 1000000);
CREATE FUNCTION canonical(x time) RETURNS json RETURN canonical(extract(epoch FROM x) * 1000000);
CREATE FUNCTION canonical(x anyarray) RETURNS json STRICT LANGUAGE plpgsql AS $$
BEGIN
  RETURN to_json(ARRAY(SELECT canonical(element) FROM unnest(x) AS element));
END $$;

-- Evaluates an expression for each row. `columns` has pairs of a name and a type, and `rows` has arrays of texts.
-- Returns an array with a value or an error for each row, or a string if the expression is invalid.
CREATE FUNCTION results(expression text, columns json, rows json) RETURNS json LANGUAGE plpgsql AS $body$
DECLARE
  parameters text;
  arguments text;
  results json;
BEGIN
  SELECT string_agg(format('%s %s', c ->> 0, type), ', '),
    string_agg(format('CAST(%s AS %s)', CASE
      WHEN type LIKE '%[]' THEN format($$translate(r ->> %s, '[]', '{}')$$, n - 1)
      ELSE format('r ->> %s', n - 1)
    END, type), ', ')
  INTO parameters, arguments
  FROM json_array_elements(columns) WITH ORDINALITY AS declared(c, n),
    regexp_replace(c ->> 1, 'ARRAY<(.*)>', '\1[]') AS type;
  DROP FUNCTION IF EXISTS result;
  EXECUTE format($f$
    CREATE FUNCTION result(%s) RETURNS json LANGUAGE plpgsql AS $result$
    BEGIN
      RETURN canonical(%s);
    EXCEPTION WHEN data_exception OR program_limit_exceeded OR feature_not_supported THEN
      RETURN json_build_object('error', SQLERRM);
    END $result$ $f$, parameters, expression);
  EXECUTE format('SELECT json_agg(result(%s)) FROM json_array_elements($1) AS r', arguments) INTO results USING rows;
  RETURN results;
EXCEPTION WHEN syntax_error_or_access_rule_violation THEN
  RETURN to_json(SQLERRM);
END $body$;
