"""The examples that are written with this client."""

from __future__ import annotations

import os
import runpy
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

from fastapi.testclient import TestClient

from .servers import TOKEN, WithServer, eventually

CLIENT = Path(__file__).parents[1]
EXAMPLES = CLIENT.parents[1] / "examples/python"


class Examples(WithServer):
    def setUp(self) -> None:
        super().setUp()
        environment = patch.dict(os.environ, KVSTORE_URL=self.server.url, KVSTORE_TOKEN=TOKEN, PYTHONPATH=str(CLIENT))
        environment.start()
        self.addCleanup(environment.stop)

    def test_the_service_has_sessions_a_limit_a_cache_and_jobs(self) -> None:
        with TestClient(runpy.run_path(str(EXAMPLES / "service.py"))["app"]) as web:
            self.assertEqual(web.get("/report").status_code, 401)
            self.assertEqual([web.post("/login/ada").status_code for _ in range(6)], [200] * 5 + [429])
            self.assertEqual(web.get("/report").json(), web.get("/report").json())
            self.assertEqual(web.post("/exports").status_code, 202)
            eventually("the export", lambda: web.get("/exports").status_code == 200)
            self.assertEqual(web.get("/exports").json(), web.get("/report").json())
            web.post("/logout")
            self.assertEqual(web.get("/report").status_code, 401)

    def test_the_notebook_gets_back_the_rows_that_it_stored(self) -> None:
        said = subprocess.run([sys.executable, EXAMPLES / "notebook.py", "2500"], capture_output=True, text=True)
        self.assertEqual(said.stdout, "2500 rows stored\nthe same rows came back: True\n", said.stderr)
