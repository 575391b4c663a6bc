// Commits the kinds of deletes that pyiceberg cannot write. Arguments: KEY=VALUE properties of the catalog.

import java.util.*;
import org.apache.iceberg.*;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.deletes.BaseDVFileWriter;
import org.apache.iceberg.expressions.Expressions;
import org.apache.iceberg.io.OutputFileFactory;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.types.Types;

public final class Deletes {
  public static void main(String[] args) throws Exception {
    var properties = new HashMap<>(Map.of(
        "io-impl", "org.apache.iceberg.aws.s3.S3FileIO", "s3.path-style-access", "true", "client.region", "us-east-1"));
    for (String pair : args) properties.put(pair.split("=")[0], pair.split("=")[1]);
    var catalog = new RESTCatalog();
    catalog.initialize("test", properties);
    addDeleteFiles(catalog.loadTable(TableIdentifier.of("db", "deletes")));
    addVectors(catalog.loadTable(TableIdentifier.of("db", "vectors")));
    System.exit(0);
  }

  static FileScanTask fileWith(Table table, int key) {
    return table.newScan().filter(Expressions.equal("k", key)).planFiles().iterator().next();
  }

  static FileMetadata.Builder deleteFile(Table table, int spec, String name) {
    var file = table.io().newInputFile(table.location() + "/" + name + ".parquet");
    return FileMetadata.deleteFileBuilder(table.specs().get(spec))
        .withPath(file.location()).withFileSizeInBytes(file.getLength()).withRecordCount(2);
  }

  static void addDeleteFiles(Table table) {
    table.rewriteManifests().clusterBy(file -> 0).commit();
    var partition = fileWith(table, 2).partition();
    table.newRowDelta()
        .addDeletes(deleteFile(table, 1, "positions").ofPositionDeletes().withPartition(partition).build())
        .addDeletes(deleteFile(table, 1, "in-partition").ofEqualityDeletes(1).withPartition(partition).build())
        .addDeletes(deleteFile(table, 0, "global").ofEqualityDeletes(1).build())
        .commit();
  }

  /** Deletes the first two rows of two files. */
  static void addVectors(Table table) throws Exception {
    table.updateProperties().set("format-version", "3").commit();
    table.updateSchema().addColumn("filled", Types.IntegerType.get(), Expressions.lit(42)).commit();
    var writer = new BaseDVFileWriter(OutputFileFactory.builderFor(table, 1, 1).format(FileFormat.PUFFIN).build(), path -> null);
    for (int key : List.of(2, 4)) {
      var task = fileWith(table, key);
      if (task.deletes().size() != (key == 2 ? 1 : 0)) throw new AssertionError("the sink's deletes: " + task.deletes());
      for (long position : List.of(0L, 1L)) writer.delete(task.file().location(), position, task.spec(), task.partition());
    }
    writer.close();
    var delta = table.newRowDelta().validateFromSnapshot(table.currentSnapshot().snapshotId());
    writer.result().deleteFiles().forEach(delta::addDeletes);
    delta.commit();
  }
}
