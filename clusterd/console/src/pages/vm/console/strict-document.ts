// Lets xterm.js work under the content security policy, which allows neither plain style elements nor style attributes.

const nonce = document.querySelector<HTMLMetaElement>('meta[name="csp-nonce"]')?.content ?? "";

// xterm.js writes 24-bit colors to the style attribute of spans, which it creates with the real document.
// The policy allows the same through the CSSOM. No other code sets that attribute.
HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};

function createElement(tag: string): HTMLElement {
  const element = document.createElement(tag);
  if (tag === "div") {
    // xterm.js 6.0 creates one of its style elements with the real document, so they get the nonce when they are added.
    element.appendChild = <Child extends Node>(child: Child) => {
      if (child instanceof HTMLStyleElement) child.nonce = nonce;
      element.append(child);
      return child;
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
