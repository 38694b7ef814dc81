// Lets xterm.js work under the content security policy, which allows neither plain style elements nor style attributes.

const nonce = document.querySelector<HTMLMetaElement>('meta[name="csp-nonce"]')?.content ?? "";

function createElement(tag: string): HTMLElement {
  const element = document.createElement(tag);
  if (tag === "div") {
    // xterm.js 6.0 creates one of its style elements with the real document, so they get the nonce when they are added.
    element.appendChild = <Child extends Node>(child: Child) => {
      if (child instanceof HTMLStyleElement) child.nonce = nonce;
      element.append(child);
      return child;
    };
  } else if (tag === "span") {
    // xterm.js writes 24-bit colors to the attribute. The policy allows the same through the CSSOM.
    element.setAttribute = (name, value) => {
      if (name === "style") element.style.cssText = value;
      else Element.prototype.setAttribute.call(element, name, value);
    };
  }
  return element;
}

/** The page's document, except for the elements that it creates. */
export const strictDocument = new Proxy(document, {
  get(target, key) {
    const value: unknown = key === "createElement" ? createElement : Reflect.get(target, key);
    return typeof value === "function" ? (value.bind(target) as unknown) : value;
  },
});
