<configuration>
  <appender name="console" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%d{ISO8601} %level %logger{0} %msg%n</pattern></encoder>
  </appender>
  <!-- They log each readiness check. -->
  <logger name="org.apache.zookeeper.server.NIOServerCnxn" level="WARN"/>
  <logger name="org.apache.zookeeper.server.NettyServerCnxn" level="WARN"/>
  <root level="${log.level:-INFO}"><appender-ref ref="console"/></root>
</configuration>
