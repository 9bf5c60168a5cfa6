// @ts-check
// Runs Redis commands over HTTP, and asks for confirmation before a flush.

import * as api from "../api.js";
import { ask } from "../dialogs.js";
import { html, useEffect, useRef } from "../preact.js";
import { withBytes } from "../redis/escapes.js";
import { formatReply, parseCommand } from "../redis/syntax.js";
import { Shared, useShared } from "../shared.js";
import { Panel } from "./parts.js";

/** @typedef {{database: number, line: string, output: string}} Exchange */
/** @typedef {{exchanges: Exchange[], database: number, isBusy: boolean, line: string}} Session */

const EXCHANGES_KEPT = 50;
const NO_RESPONSE = "The server did not respond. Check whether the command ran before you repeat it.";

/** The session outlasts the component, so that it survives a visit to another page. */
const session = new Shared({ exchanges: [], database: 0, isBusy: false, line: "" });

/** @type {(changes: Partial<Session>) => void} */
const update = (changes) => session.set({ ...session.value, ...changes });

/**
 * Returns whether the command may run. A flush in a script is only noticed if the line contains its name.
 * @param {string[]} command
 * @param {number} database
 * @returns {Promise<boolean>}
 */
async function confirmFlush([name, ...rest], database) {
  const isScript = /^eval/iu.test(name);
  const source = isScript ? rest.join(" ") : name;
  if (!/flush(?:all|db)/iu.test(source)) return true;
  const isAll = /flushall/iu.test(source);
  const title = isScript ? "Run a script that can flush a database?" : `Delete all keys in ${isAll ? "all databases" : `database ${database}`}?`;
  const text = `${isScript || isAll || !database ? "Database 0 also contains the keys that were written over HTTP. " : ""}This page cannot undo a flush.`;
  return (await ask({ title, text, ok: "Flush", danger: true, word: "flush" })) === "ok";
}

/**
 * Returns the text to show.
 * @param {string} line
 * @param {number} database
 * @returns {Promise<string>}
 */
async function execute(line, database) {
  const command = parseCommand(line);
  if (!(await confirmFlush(command, database))) return "(canceled)";
  // Each HTTP request starts in database 0.
  const isSelect = command[0].toUpperCase() === "SELECT";
  const reply = (await api.redisPipeline(database && !isSelect ? [["SELECT", database], command] : [command])).at(-1);
  if (isSelect && reply.result === "OK") update({ database: Number(command[1]) });
  return formatReply("error" in reply ? reply : reply.result);
}

/** @returns {unknown} */
export function Console() {
  /** @type {Session} */
  const { exchanges, database, isBusy, line: typed } = useShared(session);
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const log = useRef(/** @type {HTMLElement | null} */ (null));
  const stepsBack = useRef(0);
  const unsentLine = useRef("");
  useEffect(() => { log.current?.scrollTo(0, log.current.scrollHeight); }, [exchanges]);

  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const field = input.current;
    const line = field?.value.trim();
    if (!field || !line || session.value.isBusy) return;
    stepsBack.current = 0;
    const showOutput = (/** @type {string} */ output) => update({ exchanges: [...exchanges, { database, line, output }].slice(-EXCHANGES_KEPT) });
    showOutput("…");
    update({ isBusy: true, line: "" });
    showOutput(await execute(line, database).catch((error) => `(error) ${error instanceof api.OutcomeUnknown ? NO_RESPONSE : error.message}`));
    update({ isBusy: false });
    // The confirmation dialog does not return the focus.
    if (document.activeElement === document.body) field.focus({ preventScroll: true });
  };
  const recall = (/** @type {KeyboardEvent} */ event) => {
    const steps = stepsBack.current + ({ ArrowUp: 1, ArrowDown: -1 }[event.key] ?? 0);
    if (!input.current || steps === stepsBack.current || steps < 0 || steps > exchanges.length) return;
    event.preventDefault();
    if (stepsBack.current === 0) unsentLine.current = input.current.value;
    stepsBack.current = steps;
    update({ line: exchanges[exchanges.length - steps]?.line ?? unsentLine.current });
  };
  return html`<${Panel} id="console" title="Redis console" aside="SELECT changes the database, and ↑ recalls a command.">
    <div class="transcript" role="log" aria-label="Replies" tabindex="0" ref=${log} hidden=${!exchanges.length}>${exchanges.map((exchange) => html`
      <pre class="sent">${`db${exchange.database}> ${exchange.line}`}</pre>
      <pre class=${exchange.output.startsWith("(error)") ? "failed" : ""}>${withBytes(exchange.output)}</pre>`)}</div>
    <form onSubmit=${submit}>
      <code>${`db${database}>`}</code>
      <input id="command" ref=${input} aria-label="Redis command" placeholder="INFO keyspace" autocomplete="off" autocapitalize="off" spellcheck=${false}
        value=${typed} onInput=${() => update({ line: input.current?.value ?? "" })} onKeyDown=${recall} />
      <button id="run" class="filled" disabled=${isBusy}>Run</button>
    </form>
  <//>`;
}
