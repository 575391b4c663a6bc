// Checks Node's libraries for PostgreSQL against job.sql, with their default settings.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { Kysely, PostgresDialect } = require("kysely");
const { jsonArrayFrom } = require("kysely/helpers/postgres");
const { Pool } = require("pg");
const { Sequelize } = require("sequelize");
const { DataSource } = require("typeorm");

const url = process.argv[2];
const second = { id: "2", name: "item 2", price: "0.50" };

test("Sequelize", async (context) => {
  const database = new Sequelize(url, { logging: false });
  context.after(() => database.close());
  const items = database.define("items", { name: Sequelize.TEXT, price: Sequelize.DECIMAL }, { timestamps: false });
  assert.deepEqual(await items.findByPk(2, { raw: true }), second);
  assert.equal((await items.describe()).id.primaryKey, true);
});

test("TypeORM", async (context) => {
  const database = await new DataSource({ type: "postgres", url }).initialize();
  context.after(() => database.destroy());
  assert.deepEqual(await database.query("SELECT * FROM items WHERE id = $1", [2]), [second]);
  assert.equal((await database.createQueryRunner().getTable("items")).columns.length, 3);
});

test("Kysely", async (context) => {
  const database = new Kysely({ dialect: new PostgresDialect({ pool: new Pool({ connectionString: url }) }) });
  context.after(() => database.destroy());
  const tables = (await database.introspection.getTables()).map((table) => `${table.name} ${table.columns.length}`);
  assert.deepEqual(tables, ["Kinds 10", "items 3", "totals 2"]);
  assert.ok((await database.introspection.getSchemas()).some((schema) => schema.name === "public"));
  const nested = jsonArrayFrom(database.selectFrom("items").select(["id", "name"]).where("id", "=", 2));
  assert.deepEqual(await database.selectNoFrom(nested.as("items")).execute(), [{ items: [{ id: 2, name: "item 2" }] }]);
});
