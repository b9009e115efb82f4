package proffer.spark;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Stream;
import org.apache.spark.SparkConf;
import proffer.pool.PoolOptions;
import scala.jdk.javaapi.OptionConverters;

/** The {@code spark.proffer.*} settings of an application. */
record Settings(SparkConf conf) {
    static final String SCHEME = "spark-proffer://";
    static final String PREFIX = "spark.proffer.";

    private static final Set<String> NAMES = Set.of(
            "role", "user", "revocable", "elastic", "spread", "image", "home", "program", "connectTimeout",
            "ui.url", "executor.disk", "executor.limit.cores", "executor.volumes", "driver.program");
    private static final Set<String> MAPS = Set.of("attributes.", "executor.secrets.", "driver.secrets.", "driver.env.");

    /** Rejects unknown settings, because a misspelled role or image would otherwise go unnoticed. */
    Settings {
        for (var setting : conf.getAllWithPrefix(PREFIX)) {
            var name = setting._1();
            if (!NAMES.contains(name) && MAPS.stream().noneMatch(name::startsWith)) {
                var known = new TreeSet<>(Stream.concat(NAMES.stream(), MAPS.stream().map(map -> map + "NAME")).toList());
                throw new IllegalArgumentException(
                        "unknown setting " + PREFIX + name + "; the settings of Proffer are " + String.join(", ", known));
            }
        }
    }

    /** Returns one of Spark's own settings, unless it is unset or blank. */
    Optional<String> spark(String key) {
        return OptionConverters.toJava(conf.getOption(key)).filter(value -> !value.isBlank());
    }

    Optional<String> get(String name) {
        return spark(PREFIX + name);
    }

    /** Returns the settings {@code spark.proffer.NAME.*} by their last part. */
    Map<String, String> map(String name) {
        var entries = new TreeMap<String, String>();
        for (var setting : conf.getAllWithPrefix(PREFIX + name + ".")) {
            entries.put(setting._1(), setting._2());
        }
        return entries;
    }

    /** Returns the addresses in the master URL. Without any, {@code proffer} uses its environment or context. */
    Optional<String> masters() {
        return Optional.of(conf.get("spark.master").substring(SCHEME.length())).filter(masters -> !masters.isEmpty());
    }

    List<Volume> volumes() {
        return get("executor.volumes").stream()
                .flatMap(list -> Stream.of(list.split(",")))
                .map(item -> Volume.parse(item.strip()))
                .toList();
    }

    String program() {
        return PoolOptions.findProgram(get("program").orElse(null));
    }
}
