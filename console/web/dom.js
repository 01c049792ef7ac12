// Creates and updates DOM elements. Strings become text nodes or attributes, never HTML, so user
// input cannot inject markup.

const SVG = 'http://www.w3.org/2000/svg';
const svgElements = new Set(['svg', 'rect', 'path']);

/**
 * h creates an element. It leaves out attributes and children that are null or false.
 * @template {string} Name
 * @param {Name} name
 * @param {Record<string, any>} attributes
 * @param {...any} children
 * @returns {Name extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[Name] : SVGElement}
 */
export function h(name, attributes = {}, ...children) {
  const element = svgElements.has(name) ? document.createElementNS(SVG, name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) element.setAttribute(key, value === true ? '' : value);
  }
  element.append(...children.flat(Infinity).filter(child => child !== null && child !== undefined && child !== false));
  return /** @type {any} */ (element);
}

// updateChildren makes an element's children match the given ones. It reuses existing nodes, which
// preserves focus, selection and scroll positions. The children must have no event listeners of
// their own; see the delegated handler in app.js.
export function updateChildren(parent, ...children) {
  const wanted = h('div', {}, ...children).childNodes;
  reconcileChildren(parent, [...wanted]);
}

function reconcileChildren(parent, wanted) {
  wanted.forEach((node, i) => {
    const old = parent.childNodes[i];
    // A section stays as the user has folded it, until its data-state changes.
    if (old instanceof HTMLDetailsElement && node instanceof HTMLDetailsElement && old.dataset.state === node.dataset.state) node.open = old.open;
    if (!old) {
      parent.append(node);
    } else if (old.isEqualNode(node)) {
      // nothing has changed
    } else if (old.nodeName !== node.nodeName || old.nodeType !== Node.ELEMENT_NODE) {
      old.replaceWith(node);
    } else {
      for (const { name } of [...old.attributes]) if (!node.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      if (old instanceof HTMLInputElement) old.checked = node.hasAttribute('checked');
      if (!customElements.get(old.localName)) reconcileChildren(old, [...node.childNodes]); // a custom element owns its children
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// announce makes screen readers read out a line of text.
export function announce(text) {
  document.getElementById('announcement').textContent = text;
}
