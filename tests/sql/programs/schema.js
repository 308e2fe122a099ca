// Lets MikroORM compare its schema with the database, and then drop all tables.
const { MikroORM, EntitySchema } = require("@mikro-orm/postgresql");
const { PGHOST: host, PGPORT: port, PGUSER: user, PGPASSWORD: password, PGDATABASE: dbName } = process.env;
const entities = [new EntitySchema({ name: "Item", properties: { id: { type: "number", primary: true } } })];

MikroORM.init({ entities, host, port: +port, user, password, dbName }).then(async (orm) => {
  await orm.schema.updateSchema();
  require("assert").equal((await orm.schema.getUpdateSchemaSQL()).trim(), "");
  await orm.schema.dropSchema();
  await orm.close();
});
