// Builds and updates elements. Strings always become text nodes, so no data is ever parsed as HTML.

const isPresent = (value) => value !== null && value !== undefined && value !== false;

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (isPresent(value)) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter(isPresent));
  return element;
}

/** Makes an HTML element. Children may be nested in arrays; null, undefined and false are left out. */
export const h = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);

export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * Changes the content of `parent` in place, so that focus, selection and scrolling survive a refresh.
 * The children only serve as a template: keep no reference to them, and give them no handler except `onclick`.
 */
export function update(parent, ...children) {
  patchChildren(parent, h("div", {}, children));
}

function patchChildren(parent, template) {
  const wanted = [...template.childNodes];
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  wanted.forEach((next, index) => {
    const node = parent.childNodes[index];
    if (!node) parent.append(next);
    else if (node.nodeName !== next.nodeName) node.replaceWith(next);
    else if (node instanceof Element) patchElement(node, next);
    else if (node.data !== next.data) node.data = next.data;
  });
}

function patchElement(element, template) {
  for (const name of element.getAttributeNames()) {
    // Details that the person has unfolded stay open.
    if (!template.hasAttribute(name) && name !== "open") element.removeAttribute(name);
  }
  for (const { name, value } of template.attributes) {
    if (element.getAttribute(name) !== value) element.setAttribute(name, value);
  }
  element.onclick = template.onclick;
  patchChildren(element, template);
}
