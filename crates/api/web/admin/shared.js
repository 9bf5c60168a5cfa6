// State that several parts of the data browser share: a value with subscribers, as a hook.

import { useLayoutEffect, useState } from "./preact.js";

export class Shared {
  #followers = new Set();

  constructor(value) {
    this.value = value;
  }

  set(value) {
    if (value !== this.value) this.publish(value);
  }

  /** Tells the followers, also of the value that is there already. */
  publish(value) {
    this.value = value;
    this.#followers.forEach((follower) => follower(value));
  }

  /** Calls back with each new value; gives the function that ends this. */
  follow(follower) {
    this.#followers.add(follower);
    return () => this.#followers.delete(follower);
  }
}

/** The value, for a component that is drawn again with each new one. */
export function useShared(shared) {
  const [, draw] = useState(0);
  // Not an effect after the paint, which would miss a value that comes before it.
  useLayoutEffect(() => shared.follow(() => draw((times) => times + 1)), [shared]);
  return shared.value;
}
