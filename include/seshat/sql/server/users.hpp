// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/users.hpp - the administrator, and the users of `seshat sql`.
//
// Anyone with access to the Redis port may run `seshat sql`. So no subcommand gives access to a
// role that could become a superuser. Each subcommand is a short script. Names from the catalogs
// stay inside the server, because users can choose names that are not UTF-8.
//
// Threads: one owner. Every function blocks until the primary answers.
#ifndef SESHAT_SQL_SERVER_USERS_HPP
#define SESHAT_SQL_SERVER_USERS_HPP

#include <chrono>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/databases.hpp"
#include "seshat/sql/postgres/schema.hpp"

namespace seshat::sql_server {

// Creates, changes or removes one PostgreSQL role. Each change returns a message for people.
class RoleAdministration {
 public:
  using Connection = postgres::Connection;
  using Reply = Result<std::string>;

  // `primary` is connected to the database `postgres`. Other databases are opened with `options`.
  RoleAdministration(const postgres::PostgresHome& home, Connection& primary,
                     Connection::Options options, std::string name)
      : home_(home), primary_(primary), options_(std::move(options)), name_(std::move(name)) {}

  // These functions create the role, or change its password.
  [[nodiscard]] Reply make_administrator(const std::string& password);
  [[nodiscard]] Reply make_user(const std::string& password);  // with a database of its name
  [[nodiscard]] Reply make_reader(const std::string& database, const std::string& password);
  [[nodiscard]] Reply make_operator(const std::string& password);
  [[nodiscard]] Reply make_group();

  [[nodiscard]] Reply set_key_access(bool is_allowed);
  [[nodiscard]] Reply set_membership(const std::string& group_or_user, bool is_member);
  // These two include the roles that this role has created. `is_forced` also drops their data.
  [[nodiscard]] Reply set_locked(bool is_locked);
  [[nodiscard]] Reply remove(bool is_forced);

  // Returns a row for each user and group, with these columns: name, kind, may use keys, is locked,
  // connections, groups, databases.
  [[nodiscard]] static Result<Connection::Rows> list(Connection& primary) {
    return primary.query("SELECT rolname, " + std::string(kKindSql) + R"sql(,
      pg_has_role(oid, 'seshat_keys', 'USAGE'), NOT rolcanlogin,
      (SELECT count(*) FROM pg_stat_activity WHERE r.oid::int8 = )sql" +
                         postgres::login_role_oid_sql() + R"sql(),
      (SELECT string_agg(DISTINCT g.rolname, ',') FROM pg_auth_members JOIN pg_authid g ON g.oid = roleid
       WHERE member = r.oid AND NOT admin_option AND g.rolname !~ '^seshat_'),
      (SELECT string_agg(datname, ',' ORDER BY datname) FROM pg_database WHERE datdba = r.oid
         OR r.oid IN (SELECT grantee FROM aclexplode(datacl) WHERE privilege_type = 'CONNECT'))
      FROM pg_authid r WHERE oid <> 10 AND (rolcanlogin OR rolpassword IS NOT NULL
        OR rolname !~ '^(pg|seshat)_') AND oid NOT IN (SELECT id FROM )sql" +
                         std::string(postgres::kStandInRolesQuery) + ") ORDER BY 1");
  }

 private:
  [[nodiscard]] Result<void> create_schemas_for_functions();

  // The kind of the role in the pg_authid row `r`. It is "other" if Seshat did not create the role.
  static constexpr std::string_view kKindSql =
      R"sql(coalesce(CASE WHEN rolsuper THEN 'superuser' END,
    (SELECT max(CASE roleid::regrole::text WHEN 'seshat_users' THEN 'user' WHEN 'seshat_readers' THEN 'reader'
      WHEN 'seshat_operator' THEN 'operator' WHEN 'seshat_groups' THEN 'group' END)
    FROM pg_auth_members WHERE member = r.oid AND r.rolname <> 'seshat_operator'), 'other'))sql";
  static constexpr const char* kRequireUserSql = R"sql(
    IF who.kind = 'superuser' THEN RAISE '% is a superuser: change it with SQL', name; END IF;
    IF who.oid IS NULL OR name ~ '^pg_|^seshat_(local|keys|owner|users|readers|groups|operator|stand_ins|nobody)$'
    THEN RAISE 'there is no user %; see seshat sql users', name; END IF;)sql";
  static constexpr const char* kRefusePrivilegedSql = R"sql(
    IF who.is_privileged AND who.kind <> 'operator' OR other.is_privileged THEN
      RAISE 'that could give the rights of a superuser: let the administrator do it with SQL';
    END IF;)sql";

  // Runs PL/pgSQL statements, and returns what they assign to `reply`. They have these variables:
  //   name, other_name, secret   this role's name, and the two arguments
  //   who, other                 the pg_authid rows of both names, with `kind` and `is_privileged`
  //   family                     this role, the roles that it has created, and their stand-ins
  [[nodiscard]] Reply run(const std::string& statements, const std::string& other_name = "",
                          const std::string& secret = "");
  // Checks the name and the password, runs `statements`, and sets the password.
  [[nodiscard]] Reply make(const std::string& kind, const std::string& password,
                           const std::string& statements);
  // Runs PL/pgSQL `statements` in each database whose oid `query` returns.
  [[nodiscard]] Reply run_in_databases(const std::string& query, const std::string& statements);
  // Returns a remark to append to the reply, which is usually empty.
  [[nodiscard]] Reply revoke(const std::string& role);
  [[nodiscard]] Reply reassign_objects_of_keys_role();
  [[nodiscard]] Reply lock_and_disconnect();

  const postgres::PostgresHome& home_;
  Connection& primary_;
  const Connection::Options options_;
  const std::string name_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<std::string> RoleAdministration::run(const std::string& statements,
                                                   const std::string& other_name,
                                                   const std::string& secret) {
  using postgres::quote_sql;
  const std::string select_role = "SELECT *, " + std::string(kKindSql) + " AS kind, " +
                                  postgres::is_privileged_sql("r.oid") +
                                  " AS is_privileged FROM pg_authid r WHERE rolname = ";
  const std::string script =
      "DECLARE name name := " + quote_sql(name_) + "; other_name text := " + quote_sql(other_name) +
      "; secret text := " + quote_sql(secret) +
      "; who record; other record; family oid[]; item text; reply text; BEGIN " + select_role +
      "name INTO who; " + select_role + "other_name::name INTO other; family := ARRAY" +
      postgres::role_family_sql("oid = who.oid") + "; family := family || ARRAY(SELECT id FROM " +
      std::string(postgres::kStandInRolesQuery) +
      " WHERE ARRAY[operator, owner] && family::int8[]); " + statements +
      " PERFORM set_config('seshat.reply', reply, true); END";
  const Result<void> is_unlogged = primary_.execute(
      "SET log_statement = none; SET log_min_duration_statement = -1; SET log_min_duration_sample "
      "= -1; SET log_transaction_sample_rate = 0; SET track_activities = off; SET "
      "pg_stat_statements.track = 'none'");
  const auto row = is_unlogged
                       ? primary_.query_row("DO " + quote_sql(script) + "; SHOW seshat.reply")
                       : is_unlogged.error();
  return row ? Reply(row->front()) : row.error();
}

inline Result<std::string> RoleAdministration::run_in_databases(const std::string& query,
                                                                const std::string& statements) {
  const auto rows = primary_.query(query);
  if (!rows) return rows.error();
  for (const Connection::Row& row : *rows) {
    const auto database = postgres::open_database_by_oid(
        home_, primary_, postgres::parse_uint_or_zero(row.at(0)), options_);
    if (!database) return database.error();
    if (!*database) continue;
    const Result<void> done = (*database)->execute("DO $$ BEGIN " + statements + " END $$");
    if (!done) return done.error();
  }
  return std::string();
}

inline Result<std::string> RoleAdministration::make_administrator(const std::string& password) {
  return run(
      R"sql(SET LOCAL lock_timeout = '1s';
    -- From now on, a role without a creator counts as the administrator's. Users must have none.
    IF current_setting('server_version_num')::int >= 160000 AND NOT )sql" +
          std::string(postgres::kHasAdministratorSql) + R"sql( THEN
      UPDATE pg_authid SET rolcreaterole = false, rolcanlogin = rolcanlogin AND oid IN )sql" +
          postgres::role_family_sql("oid IN " + std::string(postgres::kSeshatCreatedRolesQuery)) +
          R"sql( WHERE oid >= 16384 AND NOT rolbypassrls;  -- not the operators and stand-ins
    END IF;
    -- A role with a privilege can't be dropped, as pg_dumpall --clean would do.
    GRANT TEMPORARY ON DATABASE template0 TO seshat_keys, seshat_users, seshat_readers, seshat_groups,
      seshat_operator, seshat_stand_ins, seshat_nobody;
    -- A user may have created a role of this name, and functions that run with its rights.
    IF NOT who.rolsuper THEN EXECUTE format('ALTER ROLE %I RENAME TO %I', name, 'renamed_' || gen_random_uuid()); END IF;
    EXECUTE format('%s ROLE %I SUPERUSER LOGIN CREATEDB CREATEROLE BYPASSRLS PASSWORD %L VALID UNTIL ''infinity'' ',
                   CASE WHEN who.rolsuper THEN 'ALTER' ELSE 'CREATE' END, name, secret);)sql",
      "", password);
}

// Refuses a name that another user has taken, because that user would keep control of the role.
inline Result<std::string> RoleAdministration::make(const std::string& kind,
                                                    const std::string& password,
                                                    const std::string& statements) {
  if (name_.empty() || name_.size() > 63 || (password.empty() && kind != "group") ||
      (name_ + password).find('\0') != std::string::npos)
    return Error{"a name must have 1 to 63 bytes, and a user needs a password"};
  return run("item := '" + kind + R"sql(';
    IF name ~ '^(seshat|template|postgres$|keys$)' OR name = 'app' AND item <> 'user' THEN
      RAISE 'the name % is reserved: choose another one', name;
    ELSIF secret ~ '^md5.{32}$' THEN
      RAISE 'nobody could log in with an MD5 hash: give the password, or its SCRAM-SHA-256 hash';
    ELSIF who.kind = 'other' THEN
      RAISE 'another user has made the role %: choose another name; nothing was done', name;
    ELSIF who.kind NOT IN (item, 'superuser') THEN
      RAISE '`seshat sql %` has made the role %: repeat that command, or choose another name; nothing was done', who.kind, name;
    END IF;)sql" +
                 kRefusePrivilegedSql + statements +
                 " EXECUTE format('ALTER ROLE %I PASSWORD %L', name, nullif(secret, ''));",
             "", password);
}

// Before PostgreSQL 16, CREATEROLE lets a user become a superuser. If there is an administrator, it
// decides who may create roles.
inline Result<std::string> RoleAdministration::make_user(const std::string& password) {
  Reply reply = make("user", password,
                     R"sql(
    IF who.oid IS NULL AND name = 'app' THEN
      who.kind := 'user';
      who.is_privileged := )sql" +
                         postgres::is_privileged_sql("to_regrole('seshat_local')") + ";" +
                         kRefusePrivilegedSql + R"sql(
    END IF;
    IF who.oid IS NULL THEN
      EXECUTE format(CASE WHEN name = 'app' AND EXISTS (SELECT FROM pg_auth_members
          WHERE member = to_regrole('seshat_local') AND roleid = 'seshat_users'::regrole)
        THEN 'ALTER ROLE seshat_local RENAME TO %I' ELSE 'CREATE ROLE %I IN ROLE seshat_users ADMIN seshat_operator' END, name);
      EXECUTE format('ALTER ROLE %I LOGIN CREATEDB %s', name, CASE WHEN current_setting('server_version_num')::int >= 160000
        AND NOT )sql" + std::string(postgres::kHasAdministratorSql) +
                         R"sql( THEN 'CREATEROLE' END);
    END IF;
    SELECT format('the database %s belongs to %s', name, datdba::regrole) INTO item FROM pg_database
      WHERE datname = name AND pg_get_userbyid(datdba) <> name;
    IF FOUND AND who.oid IS NULL THEN RAISE '%: choose another name, or rename that database; nothing was done', item; END IF;
    reply := CASE WHEN who.oid IS NULL THEN format('created the user %s, who owns the database of the same name', name)
                  ELSE concat_ws('; ', 'changed the password of ' || name, item) END;)sql");
  Reply create_database = reply ? run("SELECT format('CREATE DATABASE %I OWNER %1$I', name) INTO "
                                      "reply WHERE name NOT IN (SELECT datname FROM pg_database);")
                                : reply;
  if (!create_database) return create_database;
  const Result<void> created = primary_.execute(*create_database);
  return created ? reply : created.error();
}

// Grants each object separately, because pg_read_all_data would expose all password hashes.
inline Result<std::string> RoleAdministration::make_reader(const std::string& database,
                                                           const std::string& password) {
  const std::string query = "SELECT oid FROM pg_database WHERE datdba <> 10 AND datname = " +
                            postgres::quote_sql(database);
  Reply reply = make("reader", password,
                     "IF NOT EXISTS (" + query +
                         ") THEN RAISE 'no user has a database %; see seshat sql users', " +
                         postgres::quote_sql(database) + R"sql(;
    ELSIF who.oid IS NULL THEN
      EXECUTE format('CREATE ROLE %I LOGIN IN ROLE seshat_readers; ALTER ROLE %1$I SET default_transaction_read_only = on', name);
    END IF;
    reply := quote_ident(name)::regrole::oid;)sql");
  if (reply)
    reply = run_in_databases(
        query, "EXECUTE string_agg(what || ' TO ' || " + *reply + R"sql(::regrole, ';') FROM (
      SELECT format('GRANT CONNECT ON DATABASE %I', current_database())
      UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %s GRANT %s', datdba::regrole, later)
        FROM pg_database, unnest('{USAGE ON SCHEMAS,SELECT ON TABLES,SELECT ON SEQUENCES}'::text[]) AS later
        WHERE datname = current_database()
      UNION ALL SELECT format('GRANT USAGE ON SCHEMA %I', nspname) FROM pg_namespace WHERE nspowner <> 10
      UNION ALL SELECT format('GRANT SELECT ON %s', oid::regclass) FROM pg_class
        WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
          AND relowner NOT IN (10, 'seshat_owner'::regrole)) AS grants(what);)sql");
  return reply ? name_ + " may read the database " + database : reply;
}

// The search_path keeps the operator from calling another user's function by accident.
inline Result<std::string> RoleAdministration::make_operator(const std::string& password) {
  return make("operator", password, R"sql(IF who.oid IS NULL THEN
      EXECUTE format('CREATE ROLE %I LOGIN BYPASSRLS IN ROLE seshat_operator; ALTER ROLE %1$I SET search_path = pg_catalog', name);
    END IF;
    reply := name || ' may act as the owner of any database, and see and end any query';)sql");
}

inline Result<std::string> RoleAdministration::make_group() {
  return make("group", "", R"sql(
    IF who.oid IS NULL THEN EXECUTE format('CREATE ROLE %I IN ROLE seshat_groups ADMIN seshat_operator', name); END IF;
    reply := format(CASE WHEN who.oid IS NULL THEN 'created the group %s' ELSE 'the group %s exists already' END, name);)sql");
}

// Creates Seshat's schema in the databases whose functions already use it. No later statement needs
// to name the schema if a trigger calls them. Tries all databases, and returns the first error.
inline Result<void> RoleAdministration::create_schemas_for_functions() {
  const auto create_schema_if_used = [this](std::uint64_t oid) -> Result<void> {
    const auto database = postgres::open_database_by_oid(home_, primary_, oid, options_);
    if (!database) return database.error();
    if (!*database) return {};
    const auto functions =
        (*database)->query(R"(SELECT 1 FROM pg_proc WHERE prosrc ~* 'seshat"?[.]' )"
                           "AND to_regnamespace('seshat') IS NULL LIMIT 1");
    if (!functions) return functions.error();
    if (functions->empty()) return {};
    return postgres::ensure_schema(home_, oid, options_.major_version);
  };
  const auto rows = primary_.query("SELECT oid FROM pg_database WHERE datallowconn");
  if (!rows) return rows.error();
  Result<void> result;
  for (const Connection::Row& row : *rows) {
    Result<void> created = create_schema_if_used(postgres::parse_uint_or_zero(row.at(0)));
    if (result) result = std::move(created);
  }
  return result;
}

inline Result<std::string> RoleAdministration::set_key_access(bool is_allowed) {
  Reply reply = run(
      std::string(is_allowed ? "IF who.kind IS DISTINCT FROM 'user'" : "IF who.kind = 'operator'") +
      " THEN RAISE '% was not made by `seshat sql user`; see seshat sql users', name; END IF;" +
      (is_allowed ? "EXECUTE format('GRANT seshat_keys TO %I', name);" : ""));
  if (!reply) return reply;
  if (is_allowed) {
    const Result<void> created = create_schemas_for_functions();
    return name_ + " may read and change all keys" +
           (created ? ""
                    : ", but its functions may lack the schema seshat: " + created.error().text);
  }
  const Reply remark = revoke("seshat_keys");
  reply =
      remark
          ? run(R"sql(SELECT string_agg(roleid::regrole::text, ', ') INTO item FROM pg_auth_members
      WHERE member = who.oid AND pg_has_role(roleid, 'seshat_keys', 'MEMBER');
    IF item <> '' THEN RAISE '% may still use keys, as a member of %: see seshat sql member', name, item; END IF;)sql")
          : remark;
  return reply ? name_ + " may not use keys" + *remark : reply;
}

inline Result<std::string> RoleAdministration::set_membership(const std::string& group_or_user,
                                                              bool is_member) {
  const std::string checks = R"sql(
    IF who.kind IN ('user', 'reader', 'group') IS NOT TRUE THEN
      RAISE 'there is no user, reader or group %; see seshat sql users', name;
    ELSIF other.kind IN ('user', 'group') IS NOT TRUE THEN
      RAISE '% is no group or user, so it can''t have members: see seshat sql users, and name the member first', other_name;
    END IF;)sql";
  if (is_member)
    return run(checks + kRefusePrivilegedSql + R"sql(
      IF who.kind = 'group' AND other.kind = 'user' THEN RAISE '% is a group, and % is a user: name the member first', name, other_name; END IF;
      EXECUTE format('GRANT %I TO %I', other_name, name);
      reply := format('%s has the rights of %s', name, other_name);)sql",
               group_or_user);
  const Reply reply = run(checks + R"sql(reply := format(concat('%s is no member of %s',
      CASE other.kind WHEN 'user' THEN '; functions that it has made as %2$s keep those rights' END), name, other_name);)sql",
                          group_or_user);
  const Reply remark = reply ? revoke(group_or_user) : reply;
  return remark ? *reply + *remark : remark;
}

// Closes two loopholes, and locks the user until that is done:
// - A session keeps a role after SET ROLE, so the user's sessions are ended.
// - A function can run with its owner's rights, so objects owned by seshat_keys get a new owner.
inline Result<std::string> RoleAdministration::revoke(const std::string& role) {
  Reply could_log_in = run(std::string(kRequireUserSql) + R"sql(
    IF EXISTS (SELECT FROM pg_auth_members WHERE roleid = other.oid AND member = who.oid)
        OR EXISTS (SELECT FROM pg_shdepend WHERE deptype = 'o' AND refobjid = 'seshat_keys'::regrole) THEN
      PERFORM FROM pg_prepared_xacts WHERE pg_has_role(who.oid, owner, 'MEMBER');
      IF FOUND THEN RAISE '% has prepared transactions: finish them first (pg_prepared_xacts); nothing was done', name; END IF;
      reply := who.rolcanlogin::text;
    END IF;)sql",
                           role);
  if (!could_log_in) return could_log_in;
  const bool must_lock = *could_log_in == "true";
  Reply reply = must_lock ? lock_and_disconnect() : could_log_in;
  if (reply && !could_log_in->empty()) {  // empty: there is nothing to revoke
    reply = run(R"sql(
      FOR item IN SELECT grantor::regrole FROM pg_auth_members WHERE roleid = other.oid AND member = who.oid LOOP
        EXECUTE format('REVOKE %I FROM %I %s CASCADE', other_name, name,
                       CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'GRANTED BY ' || item END);
      END LOOP;)sql",
                role);
    if (reply)
      reply = run(R"sql(PERFORM pg_terminate_backend(pid, 5000) FROM pg_stat_activity
        WHERE pg_has_role(usesysid, who.oid, 'MEMBER') AND NOT pg_has_role(usesysid, other.oid, 'MEMBER');)sql",
                  role);
    if (reply) reply = reassign_objects_of_keys_role();
  }
  if (reply)
    reply = run(must_lock ? "EXECUTE format('ALTER ROLE %I LOGIN', name);"
                          : "IF NOT who.rolcanlogin AND who.rolpassword <> '' THEN reply := '; it "
                            "is locked (seshat sql unlock)'; END IF;");
  if (reply || !must_lock) return reply;
  return Error{reply.error().text + "; repeat the command, and then run: seshat sql unlock " +
               name_};
}

inline Result<std::string> RoleAdministration::reassign_objects_of_keys_role() {
  const std::string query =
      "SELECT DISTINCT dbid FROM pg_shdepend WHERE deptype = 'o' AND refobjid = "
      "'seshat_keys'::regrole";
  const std::string reassign = "REASSIGN OWNED BY seshat_keys TO seshat_nobody;";
  const Reply reply = run_in_databases(query, reassign);
  return reply
             ? run(reassign + "IF EXISTS (" + query +
                   ") THEN RAISE 'a session keeps giving objects to the role seshat_keys'; END IF;")
             : reply;
}

inline Result<std::string> RoleAdministration::set_locked(bool is_locked) {
  const std::string checks = std::string(kRequireUserSql) +
                             "IF who.kind = 'group' THEN RAISE '% is a group, which can''t log in: "
                             "name its members', name; END IF;";
  if (!is_locked)
    return run(
        checks + kRefusePrivilegedSql +
        "EXECUTE format('ALTER ROLE %I LOGIN', name); reply := name || ' may log in again';");
  const Reply reply = run(checks);
  return reply ? lock_and_disconnect() : reply;
}

// Ends the sessions first. Otherwise one of them could change the user's password at the same time,
// which would make ALTER ROLE fail. On replicas, SessionWatchdog ends the sessions.
inline Result<std::string> RoleAdministration::lock_and_disconnect() {
  constexpr int kMaxAttempts = 30;
  Result<void> locked = Error{};
  for (int attempt = 0; attempt < kMaxAttempts; ++attempt) {
    const auto ended =
        primary_.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = " +
                       postgres::quote_sql(name_) + " OR usesysid <> 10 AND NOT " +
                       postgres::allowed_session_condition_sql());
    if (!ended) return ended.error();
    if (locked && ended->empty())
      return name_ + " can't log in any more, and its sessions have ended";
    if (!locked)
      locked = primary_.execute("ALTER ROLE " + postgres::quote_sql(name_, '"') + " NOLOGIN");
    std::this_thread::sleep_for(std::chrono::milliseconds(10 * attempt));
  }
  if (!locked) return locked.error();
  return Error{name_ +
               " is locked, but some of its sessions have not ended yet: repeat the command"};
}

// Drops the objects, because reassigned functions would run with the rights of their new owner.
inline Result<std::string> RoleAdministration::remove(bool is_forced) {
  const Reply data = run(std::string(kRequireUserSql) + R"sql(
    SELECT string_agg(datname, ', ') INTO reply FROM pg_database WHERE datdba = ANY (family)
      OR oid IN (SELECT dbid FROM pg_shdepend WHERE deptype = 'o' AND refobjid = ANY (family));)sql" +
                         (is_forced ? "" : R"sql(
    IF reply <> '' THEN RAISE '% owns data in %: `seshat sql lock` keeps it, and --force deletes it; nothing was done', name, reply; END IF;
    SELECT string_agg(member::regrole::text, ', ') INTO item FROM pg_auth_members
      WHERE NOT admin_option AND roleid = who.oid AND member <> ALL (family || 'seshat_operator'::regrole::oid);
    IF item <> '' THEN RAISE '% has the members %: --force takes its rights from them; nothing was done', name, item; END IF;)sql"));
  Reply reply = data ? lock_and_disconnect() : data;
  if (!reply) return reply;
  // A script can't run DROP DATABASE, so it gives the next database a name that a query can
  // contain.
  while (
      (reply = run(
           R"sql(SELECT datname, 'removed_' || gen_random_uuid() INTO item, reply FROM pg_database WHERE datdba = ANY (family);
    IF FOUND THEN EXECUTE format('ALTER DATABASE %I RENAME TO %I', item, reply); END IF;
    UPDATE pg_database SET datistemplate = false WHERE datname = reply;)sql")) &&
      !reply->empty()) {
    const Result<void> dropped =
        primary_.execute("DROP DATABASE " + postgres::quote_sql(*reply, '"'));
    if (!dropped) return Error{name_ + " is locked, but not removed: " + dropped.error().text};
  }
  const Reply family = reply ? run("reply := format('%L::oid[]', family);") : reply;
  reply =
      family ? run_in_databases(
                   "SELECT DISTINCT dbid FROM pg_shdepend WHERE refobjid = ANY (" + *family + ")",
                   "EXECUTE 'DROP OWNED BY ' || array_to_string(" + *family + "::regrole[], ', ');")
             : family;
  if (reply) reply = reassign_objects_of_keys_role();
  if (reply)
    reply =
        run("reply := array_to_string(family::regrole[], ', '); EXECUTE format('DROP OWNED BY %s; "
            "DROP ROLE %1$s', reply);");
  if (!reply) return Error{name_ + " is locked, but not removed: " + reply.error().text};
  return "removed " + *reply + (data->empty() ? "" : ", and its data in " + *data);
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_USERS_HPP
