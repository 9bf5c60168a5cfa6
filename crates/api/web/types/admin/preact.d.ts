// Types for the part of the bundled Preact that the type-checked scripts use.

export function html(strings: TemplateStringsArray, ...values: unknown[]): unknown;
export function useEffect(effect: () => void | (() => void), inputs?: unknown[]): void;
export function useRef<T>(initial: T): { current: T };
export function useState<T>(initial: T): [T, (value: T | ((current: T) => T)) => void];
