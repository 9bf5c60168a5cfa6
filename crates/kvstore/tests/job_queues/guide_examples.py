"""Runs the Celery and BullMQ examples of the guide at the path in GUIDE."""

import os
import re
import subprocess
from pathlib import Path

from harness import DEADLINE, URL, expect, worker

guide = Path(os.environ["GUIDE"]).read_text().replace("6379", URL.rsplit(":", 1)[1])


def check(title, worker_file, worker_command, enqueue_command):
    section = guide.split(f"## Example: {title}\n")[1].split("\n## ")[0]
    assert f"`{worker_file}`" in section and f"`{worker_command}`" in section
    worker_code, enqueue_code, output = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
    Path(worker_file).write_text(worker_code)
    Path(enqueue_command[-1]).write_text(enqueue_code)
    with worker(worker_command):
        expect(subprocess.check_output(enqueue_command, text=True, timeout=DEADLINE), output)


check("Celery", "tasks.py", "celery --app tasks worker", ["python", "enqueue.py"])
check("BullMQ", "worker.mjs", "node worker.mjs", ["node", "enqueue.mjs"])
