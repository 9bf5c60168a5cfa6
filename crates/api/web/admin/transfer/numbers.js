// Numbers and booleans in cells: decimal signs, the spellings that a spreadsheet keeps, and whether it has only respelled a number.

/** Digits that every spreadsheet saves as they are, and those that it computes with. */
const PLAIN_DIGITS_MAX = 9;
const EXACT_DIGITS_MAX = 15;
const EXACT_ERROR_MAX = 1e-14;

const digits = (number) => number.replaceAll(/\D/gu, "").length;
/** `1,234` or `1.234`. */
const isAmbiguous = (cell) => /^-?[1-9]\d{0,2}[.,]\d{3}$/u.test(cell);

/** Whether a text is a number of JSON. */
export const isNumber = (text) => /^-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?$/u.test(text);

/** Whether a text is an amount, which is to be added up, and not an identifier. */
export const isAmount = (text) => isNumber(text) && !/e/iu.test(text) && (text.includes(".") || digits(text) <= EXACT_DIGITS_MAX);

/** Whether every spreadsheet saves this number of JSON with the same digits. */
export const isPlain = (number) => digits(number) <= PLAIN_DIGITS_MAX && !/^-0$|e|\.\d*0$|^-?0\.0000/iu.test(number) && !isAmbiguous(number);

/** The decimal sign of a table, unless one is given. */
export const decimalOf = (delimiter, given) => given || (delimiter === ";" ? "," : ".");

const SEPARATOR_NAMES = { ".": "point", ",": "comma" };
const NUMBER_SHOWN_CHARS = 30;

/** @param {string} text */
const ambiguous = (text) => new Error(`${text} is ambiguous; save numbers without a thousands separator, or choose the decimal separator`);

/** Reads the numbers of a file with one decimal separator, by the rules of `crates/transfer/src/table/number_reader.rs`. */
export class NumberReader {
  /** While this is set, an ambiguous number does not decide the separator. */
  isProbing = true;
  /** @type {{separator: string, reason: string} | undefined} */
  decision;

  /**
   * @param {string} delimiter
   * @param {"." | "," | undefined} chosen
   */
  constructor(delimiter, chosen) {
    this.default = decimalOf(delimiter, chosen);
    if (chosen) this.decision = { separator: chosen, reason: `you chose a decimal ${SEPARATOR_NAMES[chosen]}` };
  }

  /**
   * Returns a cell as a JSON number with the same digits, or null if it is not a number. Throws if it has the wrong separator.
   * @param {string} cell
   * @returns {string | null}
   */
  read(cell) {
    const text = cell.trim().replace(/^\+/u, "");
    const number = text.replaceAll(",", ".").replace(/^(-?)\./u, "$10.");
    if (!isNumber(number)) return null;
    const [separator] = /[.,]/u.exec(text) ?? [];
    if (!separator) return number;
    const [name, shown] = [SEPARATOR_NAMES[separator], text.length > NUMBER_SHOWN_CHARS ? `${text.slice(0, NUMBER_SHOWN_CHARS)}…` : text];
    if (separator === this.decision?.separator) {
      if (separator !== this.default && isAmbiguous(text)) throw ambiguous(text);
      return number;
    }
    if (this.decision) {
      throw new Error(`${shown} contains a ${name}, but ${this.decision.reason}; save all numbers with the same decimal separator and without thousands separators`);
    }
    if (isAmbiguous(text)) {
      if (this.isProbing) return number;
      throw ambiguous(text);
    }
    this.decision = { separator, reason: `the number ${shown} has a decimal ${name}` };
    return number;
  }
}

/** Whether a cell is what a spreadsheet makes of this number of JSON, and not another number that a person entered. */
export function isRespelling(cell, number) {
  const text = cell.trim().replaceAll(",", ".");
  if (!isNumber(text) || !isNumber(number)) return false;
  // Beyond the range of a spreadsheet, a number becomes its largest.
  const [saved, exact] = [text, number].map((each) => Math.max(-Number.MAX_VALUE, Math.min(Number.MAX_VALUE, Number(each))));
  const error = Math.abs(saved - exact);
  const [mantissa, exponent] = text.split(/e/iu);
  const decimals = mantissa.split(".")[1]?.length ?? 0;
  const isInexact = decimals > 0 || exponent !== undefined || digits(mantissa) > EXACT_DIGITS_MAX;
  const isRounded = exponent !== undefined || (decimals > 0 && digits(mantissa) >= PLAIN_DIGITS_MAX);
  const lastDigit = Number(`1e${Number(exponent ?? 0) - decimals}`);
  return error === 0 || (isInexact && error <= EXACT_ERROR_MAX * Math.abs(exact)) || (isRounded && error < lastDigit);
}

/** Whether a cell is a long whole number of which a spreadsheet has kept the first digits alone: `1.23457E+11`. */
export const isShortened = (cell) => /^\d[.,]\d+E\+\d+$/u.test(cell);

/** The JSON of a boolean as a spreadsheet writes it in the languages of western Europe; else null. */
export function readBoolean(cell) {
  if (/^(?:true|wahr|vrai|verdadero|vero|waar)$/i.test(cell.trim())) return "true";
  return /^(?:false|falsch|faux|falso|onwaar)$/i.test(cell.trim()) ? "false" : null;
}
