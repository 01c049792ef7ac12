package sim

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// parseTypeFlag returns the entity types that the -t flag selects, or fallback if -t is absent.
func (c *call) parseTypeFlag(fallback kinds) (kinds, error) {
	if !c.hasFlag('t') {
		return fallback, nil
	}
	var all kinds
	for name := range strings.SplitSeq(c.flagValue('t', ""), ",") {
		kind, ok := map[string]kinds{"filesystem": filesystem, "volume": 0, "snapshot": snapshotKind, "snap": snapshotKind, "bookmark": bookmarkKind, "all": everything}[name]
		if !ok {
			return 0, notSimulatedError("the type %q", name)
		}
		all |= kind
	}
	return all, nil
}

// parseRecursionDepth returns the recursion depth that -r or -d selects.
func (c *call) parseRecursionDepth() (int, error) {
	if c.hasFlag('d') {
		n, err := strconv.Atoi(c.flagValue('d', ""))
		if err != nil || n < 0 {
			return 0, notSimulatedError("the depth %q", c.flagValue('d', ""))
		}
		return n, nil
	}
	if c.hasFlag('r') {
		return 1 << 20, nil
	}
	return 0, nil
}

// selectEntities returns the entities that a command names, in the order in which zfs lists them.
// It warns about missing ones.
func (z *ZFS) selectEntities(c *call, names []string, want kinds, depth int) ([]entity, error) {
	var found []entity
	add := func(e entity) {
		if e.kind()&want != 0 && !slices.Contains(found, e) {
			found = append(found, e)
		}
	}
	named := want
	if depth > 0 {
		named |= filesystem
	}
	if len(names) == 0 {
		if slices.ContainsFunc(z.importedPools(), func(p *pool) bool { return p.suspended }) {
			return nil, notSimulatedError("a listing of everything with a suspended pool")
		}
		depth = 1 << 20
		for name, d := range z.datasets {
			if !strings.Contains(name, "/") {
				z.visitEntities(entity{dataset: d}, want, depth, add)
			}
		}
	}
	for _, name := range names {
		if strings.HasPrefix(name, "/") || strings.HasPrefix(name, ".") {
			return nil, notSimulatedError("the path %s in the place of a dataset", name)
		}
		e, err := z.openEntity(name, everything)
		if f, ok := errors.AsType[*failure](err); ok {
			c.warn("%s", f.text)
			continue
		}
		if err != nil {
			return nil, err
		}
		if e.kind()&named == 0 {
			return nil, notSimulatedError("%s, which is a %s", name, e.kind())
		}
		z.visitEntities(e, want, depth, add)
	}
	slices.SortFunc(found, compareEntities)
	return found, nil
}

// visitEntities calls add for e and for its snapshots, bookmarks and descendants down to depth.
func (z *ZFS) visitEntities(e entity, want kinds, depth int, add func(entity)) {
	add(e)
	if e.kind() != filesystem || depth == 0 {
		return
	}
	for _, s := range e.dataset.snapshots {
		add(entity{snap: s})
	}
	for _, b := range e.dataset.bookmarks {
		add(entity{bookmark: b})
	}
	if depth == 1 && want&filesystem == 0 {
		return
	}
	for _, child := range z.childrenOf(e.dataset) {
		z.visitEntities(entity{dataset: child}, want, depth-1, add)
	}
}

// compareEntities orders entities as zfs does: by name, with each file system before its snapshots,
// and snapshots by age.
func compareEntities(a, b entity) int {
	nameOf := func(e entity) string {
		if e.snap != nil {
			return e.snap.dataset.name
		}
		return e.name()
	}
	age := func(e entity) uint64 {
		if e.snap != nil {
			return e.snap.createtxg
		}
		return 0
	}
	return cmp.Or(strings.Compare(nameOf(a), nameOf(b)), cmp.Compare(age(a), age(b)), strings.Compare(a.name(), b.name()))
}

func (z *ZFS) runList(c *call) error {
	want, err := c.parseTypeFlag(filesystem)
	if err != nil {
		return err
	}
	depth, err := c.parseRecursionDepth()
	if err != nil {
		return err
	}
	if (want == snapshotKind || want == bookmarkKind) && len(c.args) > 0 && depth == 0 && !c.hasFlag('d') {
		depth = 1
	}
	if !c.hasFlag('H') || !c.hasFlag('o') {
		return notSimulatedError("zfs list without -H and -o")
	}
	columns := strings.Split(c.flagValue('o', ""), ",")
	if err := checkPropertiesSimulated(c, columns); err != nil {
		return err
	}
	if !c.hasFlag('t') { // Without -t, explicitly named snapshots are listed too.
		want |= snapshotKind
	}
	found, err := z.selectEntities(c, c.args, want, depth)
	if err != nil {
		return err
	}
	for _, e := range found {
		if !c.hasFlag('t') && e.snap != nil && !slices.Contains(c.args, e.name()) {
			continue
		}
		var fields []string
		for _, column := range columns {
			fields = append(fields, z.lookupProperty(e, column).value)
		}
		c.stdout.WriteString(strings.Join(fields, "\t") + "\n")
	}
	return nil
}

// checkPropertiesSimulated rejects properties that are not simulated, and numeric ones without -p.
func checkPropertiesSimulated(c *call, names []string) error {
	for _, name := range names {
		def, ok := properties[name]
		if strings.HasPrefix(name, "written@") {
			def, ok = properties["written"], true
		}
		if !ok && !isUserProperty(name) {
			return notSimulatedError("property %q", name)
		}
		if def.unit != notNumeric && !c.hasFlag('p') {
			return notSimulatedError("property %s without -p", name)
		}
	}
	return nil
}

func (z *ZFS) runGet(c *call) error {
	want, err := c.parseTypeFlag(everything)
	if err != nil {
		return err
	}
	depth, err := c.parseRecursionDepth()
	if err != nil {
		return err
	}
	if !c.hasFlag('H') {
		return notSimulatedError("zfs get without -H")
	}
	names := strings.Split(c.args[0], ",")
	found, err := z.selectEntities(c, c.args[1:], want, depth)
	if err != nil || c.args[0] == "all" && len(found) == 0 {
		return err
	}
	every := c.args[0] == "all"
	if every && !c.hasFlag('s') {
		return notSimulatedError("zfs get all without -s")
	}
	if err := checkPropertiesSimulated(c, names); err != nil && !every {
		return err
	}
	for _, e := range found {
		if every {
			names = e.propertyNames()
		}
		for _, name := range names {
			if err := z.printProperty(c, e, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// propertyNames returns the names of all native properties that can be set on e, and of the user
// properties that are set on it.
func (e entity) propertyNames() []string {
	names := slices.Collect(maps.Keys(e.localProps()))
	if e.dataset != nil {
		names = slices.AppendSeq(names, maps.Keys(e.dataset.received))
	}
	for name, def := range properties {
		if def.appliesTo&e.kind() != 0 && (!def.readonly || def.limited) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (z *ZFS) printProperty(c *call, e entity, name string) error {
	v := z.lookupProperty(e, name)
	kind, _, _ := strings.Cut(v.source, " ")
	if kind == "-" {
		kind = "none"
	}
	if c.hasFlag('s') && !slices.Contains(strings.Split(c.flagValue('s', ""), ","), kind) {
		return nil
	}
	var fields []string
	for field := range strings.SplitSeq(c.flagValue('o', "name,property,value,source"), ",") {
		text, ok := map[string]string{"name": e.name(), "property": name, "value": v.value, "source": v.source}[field]
		if !ok {
			return notSimulatedError("column %q of zfs get", field)
		}
		fields = append(fields, text)
	}
	c.stdout.WriteString(strings.Join(fields, "\t") + "\n")
	return nil
}
