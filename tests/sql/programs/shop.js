// usage: shop.js LIBRARY. Creates tables, commits, rolls back and joins. The PG... variables name the server.
const assert = require("node:assert/strict");

const { PGHOST, PGPORT, PGUSER, PGPASSWORD, PGDATABASE } = process.env;
const url = `postgres://${PGUSER}:${PGPASSWORD}@${PGHOST}:${PGPORT}/${PGDATABASE}`;
const undo = new Error("undo");
const undone = (transaction) => assert.rejects(transaction, undo);

const libraries = {
  async pg() {
    const pool = new (require("pg").Pool)();
    await pool.query("CREATE TABLE items (id serial PRIMARY KEY, details jsonb)");
    const insert = (n) => pool.query({ name: "insert", text: "INSERT INTO items (details) VALUES ($1)", values: [{ n }] });
    await Promise.all(Array.from({ length: 50 }, (_, n) => insert(n)));
    await assert.rejects(pool.query("INSERT INTO items (id) VALUES (1)"), { code: "23505" });
    assert.equal((await pool.query("SELECT sum((details->'n')::int)::int FROM items")).rows[0].sum, 1225);
    await pool.end();
  },

  async knex() {
    const knex = require("knex")({ client: "pg", connection: url });
    const migration = {
      up: (db) => db.schema.createTable("items", (table) => (table.increments(), table.string("name").unique())),
      down: (db) => db.schema.dropTable("items"),
    };
    const migrationSource = { getMigrations: async () => ["first"], getMigrationName: (name) => name, getMigration: async () => migration };
    await knex.migrate.latest({ migrationSource });
    await knex("items").insert([{ name: "a" }, { name: "b" }]);
    await knex("items").insert({ name: "a" }).onConflict("name").ignore();
    await undone(knex.transaction((db) => db("items").delete().then(() => Promise.reject(undo))));
    assert.deepEqual(await knex("items").orderBy("id").pluck("name"), ["a", "b"]);
    await knex.migrate.rollback({ migrationSource });
    await knex.destroy();
  },

  async sequelize() {
    const { Sequelize, DataTypes } = require("sequelize");
    const db = new Sequelize(url, { logging: false });
    const Customer = db.define("customer", { kind: DataTypes.ENUM("new", "old") });
    const Order = db.define("order", { details: DataTypes.JSONB });
    Customer.hasMany(Order);
    await db.sync();
    await db.sync({ alter: true });
    await Customer.create({ kind: "new", orders: [{ details: { n: 1 } }, {}] }, { include: Order });
    await undone(db.transaction((transaction) => Order.destroy({ where: {}, transaction }).then(() => Promise.reject(undo))));
    assert.equal((await Customer.findOne({ include: Order })).orders.length, 2);
    await db.close();
  },

  async typeorm() {
    const { DataSource, EntitySchema } = require("typeorm");
    const id = { type: "uuid", primary: true, generated: "uuid" }; // it installs an extension for that
    const Customer = new EntitySchema({ name: "customer", columns: { id, name: { type: "text" } } });
    const Order = new EntitySchema({ name: "order", columns: { id }, relations: { customer: { type: "many-to-one", target: "customer" } } });
    const db = await new DataSource({ type: "postgres", url, entities: [Customer, Order], synchronize: true }).initialize();
    await db.synchronize();
    const customer = await db.manager.save(Customer, { name: "Ann" });
    await db.manager.save(Order, [{ customer }, { customer }]);
    await undone(db.transaction((manager) => manager.save(Order, { customer }).then(() => Promise.reject(undo))));
    assert.equal(await db.manager.countBy(Order, { customer: { name: "Ann" } }), 2);
    await db.destroy();
  },

  async "drizzle-orm"() {
    const { eq, sql } = require("drizzle-orm");
    const { pgTable, serial, text } = require("drizzle-orm/pg-core");
    const db = require("drizzle-orm/node-postgres").drizzle(url);
    const items = pgTable("items", { id: serial().primaryKey(), tags: text().array() });
    await db.execute(sql`CREATE TABLE items (id serial PRIMARY KEY, tags text[])`);
    const [item] = await db.insert(items).values({ tags: ["a", "b"] }).returning();
    await undone(db.transaction((inside) => inside.delete(items).then(() => Promise.reject(undo)), { isolationLevel: "serializable" }));
    assert.deepEqual(await db.select().from(items).where(eq(items.id, item.id)), [{ id: 1, tags: ["a", "b"] }]);
    await db.$client.end();
  },
};

libraries[process.argv[2]]();
