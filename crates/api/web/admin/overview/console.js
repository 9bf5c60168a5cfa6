// @ts-check
// Runs Redis commands over HTTP, and asks for confirmation before a flush.

import * as api from "../api.js";
import { ask } from "../dialogs.js";
import { html, useEffect, useRef, useState } from "../preact.js";
import { withBytes } from "../redis/escapes.js";
import { formatReply, parseCommand } from "../redis/syntax.js";
import { Panel } from "./parts.js";

/** @typedef {{database: number, line: string, output: string}} Exchange */

const EXCHANGES_KEPT = 50;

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
 * @param {(database: number) => void} select
 * @returns {Promise<string>}
 */
async function execute(line, database, select) {
  const command = parseCommand(line);
  if (!(await confirmFlush(command, database))) return "(canceled)";
  // Each HTTP request starts in database 0.
  const isSelect = command[0].toUpperCase() === "SELECT";
  const reply = (await api.redisPipeline(database && !isSelect ? [["SELECT", database], command] : [command])).at(-1);
  if (isSelect && reply.result === "OK") select(Number(command[1]));
  return formatReply("error" in reply ? reply : reply.result);
}

/** @returns {unknown} */
export function Console() {
  const [exchanges, show] = useState(/** @type {Exchange[]} */ ([]));
  const [database, select] = useState(0);
  const [isBusy, setBusy] = useState(false);
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const log = useRef(/** @type {HTMLElement | null} */ (null));
  const stepsBack = useRef(0);
  useEffect(() => { log.current?.scrollTo(0, log.current.scrollHeight); }, [exchanges]);

  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const field = input.current;
    const line = field?.value.trim();
    if (!field || !line || isBusy) return;
    field.value = "";
    stepsBack.current = 0;
    const showOutput = (/** @type {string} */ output) => show([...exchanges, { database, line, output }].slice(-EXCHANGES_KEPT));
    showOutput("…");
    setBusy(true);
    showOutput(await execute(line, database, select).catch((error) =>
      `(error) ${error instanceof api.Unreachable ? "The server did not respond. Check whether the command ran before you repeat it." : error.message}`));
    setBusy(false);
    // The confirmation dialog does not return the focus.
    if (document.activeElement === document.body) field.focus({ preventScroll: true });
  };
  const recall = (/** @type {KeyboardEvent} */ event) => {
    const steps = stepsBack.current + ({ ArrowUp: 1, ArrowDown: -1 }[event.key] ?? 0);
    if (!input.current || steps === stepsBack.current || steps < 0 || steps > exchanges.length) return;
    event.preventDefault();
    stepsBack.current = steps;
    input.current.value = exchanges[exchanges.length - steps]?.line ?? "";
  };
  return html`<${Panel} id="console" title="Redis console" aside="SELECT changes the database, and ↑ recalls a command.">
    <div class="transcript" role="log" aria-label="Replies" tabindex="0" ref=${log} hidden=${!exchanges.length}>${exchanges.map((exchange) => html`
      <pre class="sent">${`db${exchange.database}> ${exchange.line}`}</pre>
      <pre class=${exchange.output.startsWith("(error)") ? "failed" : ""}>${withBytes(exchange.output)}</pre>`)}</div>
    <form onSubmit=${submit}>
      <code>${`db${database}>`}</code>
      <input id="command" ref=${input} aria-label="Redis command" placeholder="INFO keyspace" autocomplete="off" autocapitalize="off" spellcheck=${false} onKeyDown=${recall} />
      <button id="run" class="filled" disabled=${isBusy}>Run</button>
    </form>
  <//>`;
}
