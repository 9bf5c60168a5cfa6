// Uses the C# client of OpenAPI Generator, which returns a response object for every status.
using Microsoft.Extensions.DependencyInjection;
using Org.OpenAPITools.Api;
using Org.OpenAPITools.Client;
using Org.OpenAPITools.Extensions;
using Org.OpenAPITools.Model;

var url = new Uri(Environment.GetEnvironmentVariable("KVSTORE_URL"));
var services = new ServiceCollection();
// The client needs a token even if the server does not.
services.AddApi(options => options
    .AddTokens(new BearerToken("unused"))
    .AddApiHttpClients(client => client.BaseAddress = url));
var provider = services.BuildServiceProvider();
var api = provider.GetRequiredService<IValuesApi>();

var put = (await api.PutValueAsync("csharp/visits", new PutBody(1, ttl: new(600)))).Created();
Console.WriteLine($"put: TTL {(put.ExpiresAt - put.UpdatedAt)?.TotalSeconds}");

var sum = (await api.PatchValueAsync("csharp/visits", new PatchBody(increment: 2))).Ok();
Console.WriteLine($"increment: {sum.Value}, expiry {(sum.ExpiresAt == put.ExpiresAt ? "kept" : "changed")}");

var done = (await api.BatchAsync(new BatchBody([
    new BatchItem("csharp/ada", value: new(new { name = "Ada" })),
    new BatchItem("csharp/visits", delete: true),
]))).Ok();
Console.WriteLine($"batch: version {done[0].VarVersion}, {done.Count(item => item.Deleted == true)} deleted");

var conditional = new BatchBody([
    new BatchItem("csharp/ada", value: new(new { name = "Ada L." }), ifMatch: new(done[0].Revision)),
]);
Console.WriteLine($"if_match: version {(await api.BatchAsync(conditional)).Ok()[0].VarVersion}");
Console.WriteLine($"stale if_match: {(int)(await api.BatchAsync(conditional)).StatusCode}");

var merge = new PatchBody(merge: new Dictionary<string, object> { ["city"] = "London" });
Console.WriteLine($"merge: {(await api.PatchValueAsync("csharp/ada", merge)).Ok().Value}");

var many = (await api.ReadManyAsync(new ReadBody(["csharp/ada", "csharp/nobody"]))).Ok();
Console.WriteLine($"read many: {string.Join(", ", many.Results.Select(entry => entry is null ? "missing" : "found"))}");

await api.AppendElementsAsync("csharp/jobs", new AppendBody(CollectionType.List, ["a", "b"]));
Console.WriteLine($"list: {string.Join(", ", (await api.ReadElementsAsync("csharp/jobs")).Ok().Elements)}");
Console.WriteLine($"Redis: {(await api.RedisCommandAsync(["LINDEX", "csharp/jobs", 1])).Ok().Result}");

foreach (var key in new[] { "csharp//a//b/", "csharp/a/../b", "csharp/é ?#%2F+&" })
{
    await api.PutValueAsync(key, new PutBody("text"));
    var stored = (await api.ReadValueAsync(key)).Ok().Key;
    if (stored != key) throw new InvalidOperationException($"{key} was stored as {stored}");
}
Console.WriteLine($"deleted: {(await api.DeleteRangeAsync(prefix: "csharp/")).Ok().Deleted}");
Console.WriteLine($"health: {(await provider.GetRequiredService<IOperationApi>().HealthAsync()).Ok().Status}");
