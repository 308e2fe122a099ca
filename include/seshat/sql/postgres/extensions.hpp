// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/extensions.hpp - `seshat sql extension`, for clusters without an administrator.
//
// An extension's script runs as the superuser, and looks up names in the extension's schema. A user
// who could create objects in that schema could hijack the script. So extensions are installed in
// the schema `extensions`, which users can't write to. Afterwards, relocatable extensions move to
// `public`, where dumps expect them.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_SQL_POSTGRES_EXTENSIONS_HPP
#define SESHAT_SQL_POSTGRES_EXTENSIONS_HPP

#include <string>
#include <string_view>

#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"

namespace seshat::postgres {

// SQL script that installs or updates an extension, and installs the extensions that it requires.
// It avoids CASCADE and CREATE ... IF NOT EXISTS. Both would silently accept an extension or schema
// that a user has just created under the same name.
inline constexpr std::string_view kInstallExtensionSql = R"sql(DO $$
DECLARE each record; place name; moves text := '';
  wanted name := current_setting('seshat.extension');
  updates boolean := current_setting('seshat.updates');
BEGIN
  IF updates <> EXISTS (SELECT FROM pg_extension WHERE extname = wanted) THEN
    IF updates THEN RAISE 'the database does not have it'; END IF;
    RETURN;
  END IF;
  FOR each IN
    WITH RECURSIVE known AS (
      SELECT v.* FROM pg_available_extension_versions v JOIN pg_available_extensions USING (name)
      WHERE version = default_version
    ), needed(name, depth) AS (
      SELECT wanted COLLATE "C", 0
      UNION SELECT unnest(requires), depth + 1 FROM needed JOIN known USING (name) WHERE depth < 20)
    SELECT name, schema, coalesce(extrelocatable, relocatable) AS can_move, extowner, nspname
    FROM (SELECT name, max(depth) AS depth FROM needed GROUP BY name) AS ordered LEFT JOIN known USING (name)
      LEFT JOIN pg_extension ON extname = name LEFT JOIN pg_namespace n ON n.oid = extnamespace
    ORDER BY depth DESC
  LOOP
    CONTINUE WHEN each.name = 'plpgsql';
    IF each.name = 'dblink' THEN RAISE 'dblink would let every user reach the sockets of the node'; END IF;
    IF each.extowner <> 10 THEN
      RAISE 'it needs the extension %, which belongs to a user: drop that first, or use SQL as %', each.name, each.extowner::regrole;
    END IF;
    place := CASE WHEN each.can_move THEN 'extensions' ELSE coalesce(each.nspname, each.schema, 'extensions') END;
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = place) THEN
      EXECUTE format('CREATE SCHEMA %I; GRANT USAGE ON SCHEMA %1$I TO PUBLIC', place);
    ELSIF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = place AND nspowner = 10) THEN
      RAISE 'the extension % needs the schema %, which belongs to a user: rename that first', each.name, place;
    END IF;
    EXECUTE format(CASE WHEN each.extowner IS NULL THEN 'CREATE EXTENSION %I SCHEMA %I'
                        WHEN each.can_move THEN 'ALTER EXTENSION %I SET SCHEMA %I' ELSE '' END, each.name, place);
    IF EXISTS (SELECT FROM (SELECT pronamespace, proowner FROM pg_proc
        UNION SELECT typnamespace, typowner FROM pg_type UNION SELECT relnamespace, relowner FROM pg_class
        UNION SELECT oprnamespace, oprowner FROM pg_operator) AS objects
        WHERE pronamespace = quote_ident(place)::regnamespace AND proowner <> 10) THEN
      RAISE 'a user has added objects to the extension % or its schema: remove them first', each.name;
    END IF;
    IF updates AND each.name = wanted THEN EXECUTE format('ALTER EXTENSION %I UPDATE', wanted); END IF;
    IF each.can_move AND coalesce(each.nspname, to_regnamespace('public')::text) IS NOT NULL THEN
      moves := moves || format('ALTER EXTENSION %I SET SCHEMA %I;', each.name, coalesce(each.nspname, 'public'));
    END IF;
  END LOOP;
  EXECUTE moves;
END $$;)sql";

// SQL script that drops an extension. The script refuses to drop plpgsql, because Seshat's schema
// is registered as a member of that extension.
inline constexpr std::string_view kDropExtensionSql = R"sql(DO $$ DECLARE detail text; BEGIN
  IF current_setting('seshat.extension') = 'plpgsql' THEN RAISE 'Seshat needs it'; END IF;
  EXECUTE format('DROP EXTENSION %I', current_setting('seshat.extension'));
EXCEPTION WHEN dependent_objects_still_exist THEN
  GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
  RAISE '%; drop that first', replace(detail, chr(10), '; ');
END $$;)sql";

// Installs the extension `name` if `action` is empty. The other actions are "update" and "drop".
// Returns the version that the database then has.
[[nodiscard]] inline Result<std::string> change_extension(Connection& connection,
                                                          const std::string& name,
                                                          const std::string& action) {
  const auto row = connection.query_row(
      "SET seshat.extension = " + quote_sql(name) +
      "; SET seshat.updates = " + (action == "update" ? "on;" : "off;") +
      std::string(action == "drop" ? kDropExtensionSql : kInstallExtensionSql) + R"sql(DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_namespace n WHERE nspname = 'extensions' AND nspowner = 10
      AND NOT EXISTS (SELECT FROM pg_depend WHERE refobjid = n.oid)) THEN DROP SCHEMA extensions; END IF;
    END $$; SELECT max(extversion) FROM pg_extension WHERE extname = current_setting('seshat.extension'))sql");
  if (row) return row->front();
  return Error{name + ": " + row.error().text + "; nothing was done"};
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_EXTENSIONS_HPP
