import { KvStore } from "@kvstore/client";
import { Board } from "./board";

const kv = new KvStore(process.env.KVSTORE_URL, { token: process.env.KVSTORE_TOKEN });

// A real application checks a password or a session here.
async function signIn(name: string) {
  "use server";
  if (!/^\w{1,20}$/.test(name)) throw new Error("A name may contain only letters and digits.");
  const grants = [{ rights: ["read"], prefixes: ["todo/", "picture/"] }, { rights: ["write"], prefixes: [`todo/${name}/`, `picture/${name}/`] }] as const;
  return (await kv.createToken(`${name}-${crypto.randomUUID()}`, { grants, ttl: 3600 })).token;
}

export default async function Page() {
  const motto = await kv.get<string>("motto");
  return (
    <main>
      <h1>{motto?.value ?? "To-dos"}</h1>
      <Board signIn={signIn} />
    </main>
  );
}
