<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>proffer</groupId>
    <artifactId>proffer-parent</artifactId>
    <version>0.1.1</version>
  </parent>
  <artifactId>proffer-flink</artifactId>
  <description>A native resource manager for Apache Flink</description>

  <dependencies>
    <dependency>
      <groupId>proffer</groupId>
      <artifactId>proffer-pool</artifactId>
    </dependency>
    <!-- The resource manager's classes are not a stable API. tests/platform/programs/flink has the same version. -->
    <dependency>
      <groupId>org.apache.flink</groupId>
      <artifactId>flink-runtime</artifactId>
      <version>2.3.0</version>
      <scope>provided</scope>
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
