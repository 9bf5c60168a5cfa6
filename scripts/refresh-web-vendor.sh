#!/usr/bin/env bash
# Fetches Swagger UI, ReDoc, uPlot and htm with Preact from npm, at the versions below, into crates/api/web/vendor. The build embeds what lies
# there and never runs npm. To take another version: change it here, run this, look at the diff and at the pages, run the browser tests.
#
# ReDoc stays on 2.x: the bundle of 3.0 sends telemetry and loads icons and a logo from other hosts.
set -euo pipefail
cd "$(dirname "$0")/.."

swagger_ui=5.35.0
redoc=2.5.4
uplot=1.6.32
htm=3.1.1
# Its licence alone: the code is in the bundle of htm.
preact=10.11.3

vendor=crates/api/web/vendor
fetched=$(mktemp -d)
trap 'rm -rf "$fetched"' EXIT

fetch() {
    local name=$1 version=$2
    (cd "$fetched" && npm pack --silent "$name@$version" >/dev/null)
    mkdir "$fetched/$name"
    tar -xzf "$fetched/$name-$version.tgz" -C "$fetched/$name" --strip-components=1
}

# Source maps are not shipped, so nothing should ask for them.
take() {
    local from=$1 to=$2
    sed -E '/^(\/\/|\/\*)# sourceMappingURL=[^ ]*( \*\/)?$/d; s/\/\*# sourceMappingURL=[A-Za-z0-9.-]+ ?\*\///' "$from" >"$to"
    printf '   %s (%d bytes)\n' "$to" "$(wc -c <"$to")"
}

printf '== swagger-ui-dist %s\n' "$swagger_ui"
fetch swagger-ui-dist "$swagger_ui"
rm -rf "$vendor/swagger-ui" && mkdir -p "$vendor/swagger-ui"
for file in swagger-ui-bundle.js swagger-ui.css; do
    take "$fetched/swagger-ui-dist/$file" "$vendor/swagger-ui/$file"
done
for file in LICENSE NOTICE swagger-ui-bundle.js.LICENSE.txt; do
    cp "$fetched/swagger-ui-dist/$file" "$vendor/swagger-ui/"
done

printf '== redoc %s\n' "$redoc"
fetch redoc "$redoc"
rm -rf "$vendor/redoc" && mkdir -p "$vendor/redoc"
take "$fetched/redoc/bundles/redoc.standalone.js" "$vendor/redoc/redoc.standalone.js"
cp "$fetched/redoc/LICENSE" "$fetched"/redoc/bundles/redoc.standalone.js.LICENSE.txt "$vendor/redoc/"
# The licences of what runs in its search worker, which is inside the bundle.
cp "$fetched"/redoc/bundles/*.worker.js.LICENSE.txt "$vendor/redoc/worker.js.LICENSE.txt"

# Beside the words "API docs by Redocly" ReDoc shows a logo from another host. An image that can't be loaded is left out by ReDoc
# itself, and the words and their link stay.
logo='https://cdn.redoc.ly/redoc/logo-mini.svg'
found=$(grep -oF "$logo" "$vendor/redoc/redoc.standalone.js" | wc -l)
if [ "$found" != 1 ]; then
    printf 'expected the address of the logo once in the bundle of ReDoc, found it %s times: look at what this version loads\n' "$found" >&2
    exit 1
fi
sed -i "s|$logo|data:,|" "$vendor/redoc/redoc.standalone.js"
printf '   removed the externally hosted logo from %s\n' "$vendor/redoc/redoc.standalone.js"

printf '== htm %s with Preact\n' "$htm"
fetch htm "$htm"
fetch preact "$preact"
rm -rf "$vendor/preact" && mkdir -p "$vendor/preact"
take "$fetched/htm/preact/standalone.module.js" "$vendor/preact/preact.js"
cp "$fetched/htm/LICENSE" "$vendor/preact/LICENSE"
cp "$fetched/preact/LICENSE" "$vendor/preact/preact.LICENSE.txt"

printf '== uplot %s\n' "$uplot"
fetch uplot "$uplot"
rm -rf "$vendor/uplot" && mkdir -p "$vendor/uplot"
take "$fetched/uplot/dist/uPlot.iife.min.js" "$vendor/uplot/uplot.js"
# The package has no minified module, so this line turns the minified script into one.
printf 'export default uPlot;\n' >>"$vendor/uplot/uplot.js"
take "$fetched/uplot/dist/uPlot.min.css" "$vendor/uplot/uplot.css"
cp "$fetched/uplot/LICENSE" "$vendor/uplot/"

cat >"$vendor/README.md" <<END
This directory contains Swagger UI $swagger_ui (Apache-2.0), ReDoc $redoc (MIT), uPlot $uplot (MIT), and
htm $htm (Apache-2.0) bundled with Preact (MIT). Do not edit these files, because
\`scripts/refresh-web-vendor.sh\` downloads them from npm and overwrites them.

The script omits source maps and unused builds. It also changes the references to source maps and
the URL of ReDoc's logo, and adds an export to uPlot.
END
du -sh "$vendor"
