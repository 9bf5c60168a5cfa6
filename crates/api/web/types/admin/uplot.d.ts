// Types for the part of the bundled uPlot that the Overview page uses.

type Columns = (number | null)[][];

export default class uPlot {
  constructor(options: object, data: Columns, parent: HTMLElement);
  readonly data: Columns;
  readonly cursor: { idx?: number | null };
  setData(data: Columns): void;
  setSize(size: { width: number; height: number }): void;
  destroy(): void;
}
