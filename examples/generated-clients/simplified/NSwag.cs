// Uses the C# client of NSwag, which throws an exception for an error status.
using Kvstore;
using Newtonsoft.Json;

var api = new Client(new HttpClient()) { BaseUrl = Environment.GetEnvironmentVariable("KVSTORE_URL") };

var put = await api.Put_valueAsync("nswag/visits", new PutBody { Value = 1, Ttl = 600 });
Console.WriteLine($"put: TTL {(put.Expires_at - put.Updated_at)?.TotalSeconds}");

var sum = await api.Patch_valueAsync("nswag/visits", new PatchBody { Increment = 2 });
Console.WriteLine($"increment: {sum.Value}, expiry {(sum.Expires_at == put.Expires_at ? "kept" : "changed")}");

var done = await api.BatchAsync(new BatchBody
{
    Items = [
        new BatchItem { Key = "nswag/ada", Value = new { name = "Ada" } },
        new BatchItem { Key = "nswag/visits", Delete = true },
    ],
});
Console.WriteLine($"batch: version {done.First().Version}, {done.Count(item => item.Deleted == true)} deleted");

var conditional = new BatchBody
{
    Items = [new BatchItem { Key = "nswag/ada", Value = new { name = "Ada L." }, If_match = done.First().Revision }],
};
Console.WriteLine($"if_match: version {(await api.BatchAsync(conditional)).First().Version}");
try
{
    await api.BatchAsync(conditional);
}
catch (ApiException error)
{
    Console.WriteLine($"stale if_match: {error.StatusCode}");
}

var merge = new PatchBody { Merge = new() { ["city"] = "London" } };
Console.WriteLine($"merge: {JsonConvert.SerializeObject((await api.Patch_valueAsync("nswag/ada", merge)).Value)}");

var many = await api.Read_manyAsync(new ReadBody { Keys = ["nswag/ada", "nswag/nobody"] });
Console.WriteLine($"read many: {string.Join(", ", many.Results.Select(entry => entry is null ? "missing" : "found"))}");

await api.Append_elementsAsync("nswag/jobs", new AppendBody { Type = CollectionType.List, Elements = ["a", "b"] });
Console.WriteLine($"list: {string.Join(", ", (await api.Read_elementsAsync("nswag/jobs")).Elements)}");
Console.WriteLine($"Redis: {(await api.Redis_commandAsync(["LINDEX", "nswag/jobs", 1])).Result}");

foreach (var key in new[] { "nswag//a//b/", "nswag/a/../b", "nswag/é ?#%2F+&" })
{
    await api.Put_valueAsync(key, new PutBody { Value = "text" });
    var stored = (await api.Read_valueAsync(key)).Key;
    if (stored != key) throw new InvalidOperationException($"{key} was stored as {stored}");
}
Console.WriteLine($"deleted: {(await api.Delete_rangeAsync(prefix: "nswag/")).Deleted}");
Console.WriteLine($"health: {(await api.HealthAsync()).Status}");
