#!/usr/bin/env bash
# Generates a client from the simplified OpenAPI document, and compiles and runs a program with it.
# ../README.md lists the tools that this script needs.
# Usage: run.sh csharp|nswag|java
#   KVSTORE_URL  a server that requires no token (default: http://127.0.0.1:8000)
#   SCHEMA_URL   the OpenAPI document (default: the simplified document of that server)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export KVSTORE_URL=${KVSTORE_URL:-http://127.0.0.1:8000}
export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE=1 DOTNET_NOLOGO=1
export DOTNET_GENERATE_ASPNET_CERTIFICATE=false

# Shows the output of a command only if it fails.
quietly() {
    "$@" >output.log 2>&1 || { cat output.log >&2; return 1; }
}

generate() {
    quietly openapi-generator-cli generate --input-spec schema.json --output generated \
        --global-property apiTests=false,modelTests=false,apiDocs=false,modelDocs=false "$@"
}

run_dotnet() {
    cp "$here/Example.csproj" "$here/$1" .
    quietly dotnet build --disable-build-servers --output bin
    dotnet bin/Example.dll
}

run_java() {
    # Debian has OkHttp 3, whose arguments are in another order. It lacks OkHttp's debug logging and
    # Gson on Fire, which this program does not need. Skip these edits if you use the generated pom.xml.
    local client=generated/src/main/java/org/openapitools/client classpath=classes library
    sed -Ei 's/RequestBody\.create\(([^,]+), (mediaType|[^;]*MediaType\.parse\([^)]*\))\)/RequestBody.create(\2, \1)/' \
        "$client/ApiClient.java"
    sed -i '/[Ll]oggingInterceptor/d' "$client/ApiClient.java"
    sed -i '/^import io.gsonfire/d; s/GsonFireBuilder/GsonBuilder/g; s/\.createGsonBuilder()//' "$client/JSON.java"

    for library in gson okhttp okio jsr305 geronimo-annotation-1.3-spec; do
        classpath+=:/usr/share/java/$library.jar
    done
    quietly javac -encoding UTF-8 -classpath "$classpath" -d classes "$client"/{.,*}/*.java "$here/Example.java"
    java -classpath "$classpath" Example
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
curl --silent --show-error --fail --output schema.json "${SCHEMA_URL:-$KVSTORE_URL/kv-store/schema/?simplified=true}"

case ${1:-} in
    csharp)
        generate --generator-name csharp
        run_dotnet OpenApiGenerator.cs
        ;;
    nswag)
        quietly nswag openapi2csclient /runtime:Net100 /input:schema.json /output:Client.cs /namespace:Kvstore \
            /operationGenerationMode:SingleClientFromOperationId /generateOptionalParameters:true \
            /generateOptionalPropertiesAsNullable:true
        run_dotnet NSwag.cs
        ;;
    java)
        generate --generator-name java --additional-properties openApiNullable=false
        run_java
        ;;
    *)
        echo "usage: $0 csharp|nswag|java" >&2
        exit 2
        ;;
esac
