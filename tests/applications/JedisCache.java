import java.io.FileInputStream;
import java.net.URI;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.LinkedHashSet;
import java.util.Properties;
import java.util.Scanner;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.util.Pool;

/** A cache on a pool of Jedis. */
public class JedisCache {
    static void trust(String path) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var file = new FileInputStream(path)) {
            for (var ca : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                store.setCertificateEntry("ca-" + store.size(), ca);
            }
        }
        var managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        managers.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        SSLContext.setDefault(context);
    }

    static Pool<Jedis> connect() throws Exception {
        String password = System.getenv("APP_PASSWORD");
        String service = System.getenv("APP_SERVICE");
        String[] ports = System.getenv("APP_PORTS").split(",");
        if (System.getenv("APP_CA") != null) {
            trust(System.getenv("APP_CA"));
            return new JedisPool(URI.create("rediss://default:" + password + "@localhost:" + ports[0]));
        }
        if (service.isEmpty()) {
            return new JedisPool("127.0.0.1", Integer.parseInt(ports[0]), null, password);
        }
        var sentinels = new LinkedHashSet<String>();
        for (String port : ports) {
            sentinels.add("127.0.0.1:" + port);
        }
        return new JedisSentinelPool(service, sentinels, password);
    }

    public static void main(String[] arguments) throws Exception {
        var build = new Properties();
        build.load(Jedis.class.getResourceAsStream("/META-INF/maven/redis.clients/jedis/pom.properties"));
        try (Pool<Jedis> pool = connect(); var lines = new Scanner(System.in)) {
            System.out.println("ok Jedis " + build.getProperty("version"));
            while (lines.hasNextLine()) {
                System.out.println(answer(pool, lines.nextLine().split(" ")));
            }
        }
    }

    static String answer(Pool<Jedis> pool, String[] words) {
        try (Jedis jedis = pool.getResource()) {
            String reply = words[0].equals("get") ? jedis.get(words[1]) : jedis.setex(words[1], 3600, words[2]);
            return reply == null ? "ok" : "ok " + reply;
        } catch (RuntimeException error) {
            return "error " + error.toString().replace('\n', ' ');
        }
    }
}
