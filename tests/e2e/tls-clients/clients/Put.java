import java.io.FileInputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Posts a write with Java's own TLS. The arguments are CA_FILE TOKEN BODY URL. */
public class Put {
    public static void main(String[] args) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null);
        for (var ca : CertificateFactory.getInstance("X.509").generateCertificates(new FileInputStream(args[0]))) {
            store.setCertificateEntry("ca" + store.size(), ca);
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);
        var request = HttpRequest.newBuilder(URI.create(args[3] + "/write"))
            .header("authorization", "Bearer " + args[1])
            .header("content-type", "application/json")
            .POST(HttpRequest.BodyPublishers.ofString(args[2]))
            .build();
        var client = HttpClient.newBuilder().sslContext(tls).build();
        System.out.println(client.send(request, HttpResponse.BodyHandlers.ofString()).body());
    }
}
