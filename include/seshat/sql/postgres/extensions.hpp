// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/extensions.hpp - installs an extension that needs the superuser.
//
// Its script runs as the superuser, and finds names in its own schema and in those of the extensions
// that it requires. So no user may be able to write to any of these. The script runs in the schema
// `extensions`. Afterwards, the extensions that allow it move to `public`, where dumps expect them.
//
// Threads: it blocks its caller.
#ifndef SESHAT_SQL_POSTGRES_EXTENSIONS_HPP
#define SESHAT_SQL_POSTGRES_EXTENSIONS_HPP

#include <string>
#include <string_view>

#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"

namespace seshat::postgres {

// Without CASCADE and IF NOT EXISTS, it fails if a user takes one of the names in the meantime.
inline constexpr std::string_view kInstallExtension = R"sql(DO $$
DECLARE each record; place name; moves text := '';
BEGIN
  IF EXISTS (SELECT FROM pg_extension WHERE extname = current_setting('seshat.extension')) THEN RETURN; END IF;
  FOR each IN
    WITH RECURSIVE known AS (
      SELECT v.* FROM pg_available_extension_versions v JOIN pg_available_extensions USING (name)
      WHERE version = default_version
    ), needed(name, depth) AS (
      SELECT current_setting('seshat.extension')::name COLLATE "C", 0
      UNION SELECT unnest(requires), depth + 1 FROM needed JOIN known USING (name) WHERE depth < 20)
    SELECT name, schema, coalesce(extrelocatable, relocatable) AS can_move, extowner, nspname
    FROM (SELECT name, max(depth) AS depth FROM needed GROUP BY name) AS ordered LEFT JOIN known USING (name)
      LEFT JOIN pg_extension ON extname = name LEFT JOIN pg_namespace n ON n.oid = extnamespace
    ORDER BY depth DESC
  LOOP
    IF each.name = 'dblink' THEN RAISE 'dblink would let every user reach the sockets of the node'; END IF;
    IF each.extowner <> 10 THEN
      RAISE 'it needs the extension %, which belongs to a user: drop that first', each.name;
    END IF;
    place := CASE WHEN each.can_move THEN 'extensions' ELSE coalesce(each.nspname, each.schema, 'extensions') END;
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = place) THEN
      EXECUTE format('CREATE SCHEMA %I; GRANT USAGE ON SCHEMA %1$I TO PUBLIC', place);
    ELSIF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = place AND nspowner = 10) THEN
      RAISE 'the extension % needs the schema %, which belongs to a user: rename that first', each.name, place;
    END IF;
    EXECUTE format(CASE WHEN each.extowner IS NULL THEN 'CREATE EXTENSION %I SCHEMA %I'
                        WHEN each.can_move THEN 'ALTER EXTENSION %I SET SCHEMA %I' ELSE '' END, each.name, place);
    IF NOT EXISTS (SELECT FROM pg_extension WHERE extname = each.name AND extowner = 10) THEN
      RAISE 'a user has replaced the extension %', each.name;
    END IF;
    IF each.can_move AND coalesce(each.nspname, to_regnamespace('public')::text) IS NOT NULL THEN
      moves := moves || format('ALTER EXTENSION %I SET SCHEMA %I;', each.name, coalesce(each.nspname, 'public'));
    END IF;
  END LOOP;
  EXECUTE moves;
  IF EXISTS (SELECT FROM pg_namespace n WHERE nspname = 'extensions' AND nspowner = 10
             AND NOT EXISTS (SELECT FROM pg_extension WHERE extnamespace = n.oid)) THEN
    DROP SCHEMA extensions;
  END IF;
END $$)sql";

[[nodiscard]] inline Result<void> install_extension(Connection& database, const std::string& name) {
  const Result<void> done =
      database.run("SET seshat.extension = " + in_quotes(name) + "; " += kInstallExtension);
  return done ? done : Error{name + " was not installed: " + done.error().text};
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_EXTENSIONS_HPP
