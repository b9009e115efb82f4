<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>proffer</groupId>
    <artifactId>proffer-parent</artifactId>
    <version>0.1.1</version>
  </parent>

  <artifactId>proffer-spark</artifactId>
  <description>A cluster manager for Apache Spark</description>

  <properties>
    <!-- Spark's scheduler interfaces are internal. To build for another version, pass -Dspark.version=... -->
    <spark.version>4.3.0</spark.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>proffer</groupId>
      <artifactId>proffer-pool</artifactId>
    </dependency>
    <dependency>
      <groupId>org.apache.spark</groupId>
      <artifactId>spark-core_2.13</artifactId>
      <version>${spark.version}</version>
      <scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
      </plugin>
    </plugins>
  </build>
</project>
