"use client";

import { KvStore } from "@kvstore/client";
import { useLink, useLive } from "@kvstore/client/react";
import { useState } from "react";

type Todo = { title: string; done: boolean; picture?: string };
type User = { name: string; kv: KvStore };

export function Board({ signIn }: { signIn: (name: string) => Promise<string> }) {
  const [user, setUser] = useState<User>();
  async function enter(form: FormData) {
    const name = String(form.get("name"));
    setUser({ name, kv: new KvStore("/", { token: await signIn(name) }) });
  }
  if (user) return <Todos {...user} />;
  return (
    <form action={enter}>
      <input name="name" aria-label="Name" pattern="\w{1,20}" required /> <button id="enter">Sign in</button>
    </form>
  );
}

function Todos({ name, kv }: User) {
  const { entries, error } = useLive<Todo>(kv, "todo/");
  async function add(form: FormData) {
    const id = `${name}/${Date.now()}`;
    const file = form.get("picture") as File;
    const picture = file.size > 0 ? (await kv.put(`picture/${id}`, file)).key : undefined;
    await kv.put(`todo/${id}`, { title: form.get("title"), done: false, picture });
  }
  return (
    <>
      <form action={add}>
        <input name="title" aria-label="Title" required /> <input name="picture" aria-label="Picture" type="file" accept="image/*" />
        <button id="add">Add</button>
      </form>
      {error && <p role="alert">{error.message}</p>}
      <ul>
        {entries.map(({ key, value }) => (
          <li key={key}>
            <label>
              <input type="checkbox" checked={value.done} disabled={key.split("/")[1] !== name} onChange={() => kv.merge(key, { done: !value.done })} />
              {value.title}
            </label>
            {value.picture && <Picture kv={kv} name={value.picture} />}
          </li>
        ))}
      </ul>
    </>
  );
}

function Picture({ kv, name }: { kv: KvStore; name: string }) {
  return <img src={useLink(kv, name)} alt="" height={40} />;
}
