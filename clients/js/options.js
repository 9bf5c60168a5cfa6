/** Checks of what callers pass, before anything is sent. */

export const CALL = ["signal", "timeoutMs", "retries"];

export const callOptions = ({ signal, timeoutMs, retries }) => ({ signal, timeoutMs, retries });

/** Refuses unknown options: a write with a misspelt condition would always take effect. */
export function check(options, names) {
  if (Object(options) !== options) {
    const likely = names.find((name) => ["default", { string: "prefix", number: "ttl" }[typeof options]].includes(name));
    const given = typeof options === "string" ? JSON.stringify(options) : String(options);
    throw new TypeError(`options must be an object; got ${given}${likely ? `; did you mean { ${likely}: ${given} }?` : ""}`);
  }
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}; the valid options are ${names.join(", ")}`);
  }
  checkRevision(options);
  for (const name of ["prefix", "contains", "start", "end", "cursor"]) checkWhole(options[name]);
}

/** So would one with the revision of an absent entry. */
export function checkRevision(options) {
  if ("ifRevision" in options && !Number.isInteger(options.ifRevision)) {
    throw new TypeError(`ifRevision must be the revision of an entry; got ${options.ifRevision}`);
  }
}

export function checkKey(key, what = "key") {
  if (typeof key !== "string" || key === "") throw new TypeError(`a ${what} must be a non-empty string; got ${JSON.stringify(key)}`);
  checkWhole(key);
}

/** Refuses a lone surrogate in a key: with U+FFFD in its place two keys could become one. */
export function checkWhole(key) {
  if (/\p{Cs}/u.test(key)) throw new TypeError(`${JSON.stringify(key)} contains an unpaired surrogate; split the string between characters, or use toWellFormed()`);
}

export function checkCount(name, count) {
  if (!(Number.isInteger(count) && count > 0)) throw new TypeError(`${name} must be a positive integer; got ${count}`);
}

/** The prefix of the keys of a queue or a limiter, without the final colon. */
export function namespace(prefix, name) {
  checkKey(name, "name");
  if (name.includes(":")) throw new TypeError(`a name must not contain a colon; got ${name}`);
  return `${prefix}${name}`;
}
