// Uses the Java client of OpenAPI Generator. The null arguments are optional parameters and headers.
import static java.util.stream.Collectors.joining;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.JSON;
import org.openapitools.client.api.OperationApi;
import org.openapitools.client.api.ValuesApi;
import org.openapitools.client.model.*;

public class Example {
    private static final ApiClient client = new ApiClient().setBasePath(System.getenv("KVSTORE_URL"));
    private static final ValuesApi api = new ValuesApi(client);

    public static void main(String[] arguments) throws ApiException {
        var put = put("java/visits", new PutBody().value(1).ttl(600));
        System.out.println("put: TTL " + Duration.between(put.getUpdatedAt(), put.getExpiresAt()).toSeconds());

        var sum = patch("java/visits", new PatchBody().increment(2L));
        var expiry = put.getExpiresAt().equals(sum.getExpiresAt()) ? "kept" : "changed";
        System.out.println("increment: " + ((Number) sum.getValue()).longValue() + ", expiry " + expiry);

        var done = batch(
            new BatchItem().key("java/ada").value(Map.of("name", "Ada")),
            new BatchItem().key("java/visits").delete(true));
        var deleted = done.stream().filter(item -> Boolean.TRUE.equals(item.getDeleted())).count();
        System.out.println("batch: version " + done.get(0).getVersion() + ", " + deleted + " deleted");

        var revision = done.get(0).getRevision();
        var conditional = new BatchItem().key("java/ada").value(Map.of("name", "Ada L.")).ifMatch(revision);
        System.out.println("if_match: version " + batch(conditional).get(0).getVersion());
        try {
            batch(conditional);
        } catch (ApiException error) {
            System.out.println("stale if_match: " + error.getCode());
        }

        var merged = patch("java/ada", new PatchBody().merge(Map.of("city", "London")));
        System.out.println("merge: " + JSON.serialize(merged.getValue()));

        var many = api.readMany(new ReadBody().keys(List.of("java/ada", "java/nobody")), null, null);
        var states = many.getResults().stream().map(entry -> entry == null ? "missing" : "found");
        System.out.println("read many: " + states.collect(joining(", ")));

        api.appendElements("java/jobs", new AppendBody().type(CollectionType.LIST).elements(List.of("a", "b")), null);
        var jobs = api.readElements("java/jobs", null, null, null, null).getElements();
        System.out.println("list: " + jobs.stream().map(Object::toString).collect(joining(", ")));
        System.out.println("Redis: " + api.redisCommand(List.of("LINDEX", "java/jobs", 1), null).getResult());

        for (var key : List.of("java//a//b/", "java/a/../b", "java/é ?#%2F+&")) {
            put(key, new PutBody().value("text"));
            var stored = api.readValue(key, null, null, null, null, null).getKey();
            if (!stored.equals(key)) throw new IllegalStateException(key + " was stored as " + stored);
        }
        System.out.println("deleted: " + api.deleteRange("java/", null, null, null).getDeleted());
        System.out.println("health: " + new OperationApi(client).health().getStatus());
    }

    private static ListedEntry put(String key, PutBody body) throws ApiException {
        return api.putValue(key, body, null, null, null, null, null, null);
    }

    private static ListedEntry patch(String key, PatchBody body) throws ApiException {
        return api.patchValue(key, body, null, null, null, null, null);
    }

    private static List<DoneItem> batch(BatchItem... items) throws ApiException {
        return api.batch(new BatchBody().items(List.of(items)), null, null, null);
    }
}
