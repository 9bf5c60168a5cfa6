"use client";
/** A page for the Next.js test: its client is made at the top of the module, which the build runs on the server. */

import { KvStore } from "@kvstore/client";
import { useLive } from "@kvstore/client/react";

const kv = new KvStore("/");

export default function Page() {
  return <p>{useLive(kv, "").error?.code}</p>;
}
