// Makes and changes elements. Texts become text nodes and attributes, never HTML, so what users have typed stays text.

const SVG = 'http://www.w3.org/2000/svg';
const drawn = new Set(['svg', 'rect', 'path']);

/**
 * h creates an element. It leaves out attributes and children that are null or false.
 * @template {string} Name
 * @param {Name} name
 * @param {Record<string, any>} attributes
 * @param {...any} children
 * @returns {Name extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[Name] : SVGElement}
 */
export function h(name, attributes = {}, ...children) {
  const element = drawn.has(name) ? document.createElementNS(SVG, name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) element.setAttribute(key, value === true ? '' : value);
  }
  element.append(...children.flat(Infinity).filter(child => child !== null && child !== undefined && child !== false));
  return /** @type {any} */ (element);
}

// show makes the children of an element equal to the given ones, and keeps what is equal already: focus, selection and scroll positions stay.
// Elements that are shown have no listeners of their own; see the end of app.js.
export function show(parent, ...children) {
  const wanted = h('div', {}, ...children).childNodes;
  reconcile(parent, [...wanted]);
}

function reconcile(parent, wanted) {
  wanted.forEach((node, i) => {
    const old = parent.childNodes[i];
    if (!old) {
      parent.append(node);
    } else if (old.isEqualNode(node)) {
      // nothing has changed
    } else if (old.nodeName !== node.nodeName || old.nodeType !== Node.ELEMENT_NODE) {
      old.replaceWith(node);
    } else {
      for (const { name } of [...old.attributes]) if (!node.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      reconcile(old, [...node.childNodes]);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// announce has screen readers say a line.
export function announce(text) {
  document.getElementById('announcement').textContent = text;
}
