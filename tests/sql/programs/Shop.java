// Creates a table, commits a batch, rolls back, and reads with a cursor. The PG... variables name the server.
import java.sql.DriverManager;

public class Shop {
  public static void main(String[] arguments) throws Exception {
    var env = System.getenv();
    var url = "jdbc:postgresql://" + env.get("PGHOST") + ":" + env.get("PGPORT") + "/" + env.get("PGDATABASE");
    try (var db = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"))) {
      db.setAutoCommit(false);
      db.createStatement().execute("CREATE TABLE items (id int PRIMARY KEY)");
      var insert = db.prepareStatement("INSERT INTO items VALUES (?)");
      for (int id = 1; id <= 1000; id++) {
        insert.setInt(1, id);
        insert.addBatch();
      }
      insert.executeBatch();
      db.commit();
      db.createStatement().execute("DELETE FROM items");
      db.rollback();
      var select = db.createStatement();
      select.setFetchSize(100);
      int sum = 0;
      for (var rows = select.executeQuery("SELECT id FROM items"); rows.next(); ) sum += rows.getInt(1);
      if (sum != 500500) throw new AssertionError("the sum is " + sum);
      if (!db.getMetaData().getPrimaryKeys(null, null, "items").next()) throw new AssertionError("no key");
      System.out.println(db.getMetaData().getDriverVersion());
    }
  }
}
