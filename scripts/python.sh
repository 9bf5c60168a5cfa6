#!/usr/bin/env bash
# Runs the first Python of version 3.11 or later. The system's interpreter is preferred, because
# another one on the PATH may be too new for the pinned packages.
for python in /usr/bin/python3 python3 python3.{11..20}; do
    if "$python" -c 'import tomllib' 2>/dev/null; then
        exec "$python" "$@"
    fi
done
echo "Python 3.11 or later is missing. Install it, then try again." >&2
exit 1
