// The page's single filter: `web`, `tokyo failed`, `role=db`, `checkout`.

/**
 * Builds a member filter. Every word must match part of a name, address, location, state, service or tag.
 * @param {import('./model.js').Model} model
 * @param {string} text
 * @returns {((member: import('./model.js').Member|undefined) => boolean)|null} null if the filter is empty
 */
export function finder(model, text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return null;
  /** @type {Map<string, string>} */
  const services = new Map();
  for (const [service, instances] of model.services) {
    for (const { member } of instances.values())
      services.set(member, `${services.get(member) ?? ''}\n${service}`);
  }
  return (member) => {
    if (!member) return false;
    const tags = Object.entries(member.tags).map(([key, value]) => `${key}=${value}`);
    const place = member.place == null ? '' : model.places[member.place].name;
    const all = [member.name, member.addr, place, member.state, services.get(member.name) ?? '', ...tags]
      .join('\n')
      .toLowerCase();
    return words.every((word) => all.includes(word));
  };
}
