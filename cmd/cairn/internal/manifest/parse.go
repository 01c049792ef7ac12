package manifest

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Scope says which projects the files may declare.
type Scope struct {
	// Default is the project of a document that names none, or AllProjects if each has to.
	Default string
	// IsExclusive rejects documents for another project than Default.
	IsExclusive bool
}

// parser reads the objects of documents.
type parser struct {
	decoder
	manifest Manifest
	scope    Scope
	declared map[string]Position
}

// Parse reads files as one manifest. It returns the first error, with its file and line.
func Parse(scope Scope, files ...File) (*Manifest, error) {
	p := &parser{scope: scope, declared: map[string]Position{}}
	for _, f := range files {
		roots, err := f.documents()
		if err != nil {
			return nil, err
		}
		p.file = f.Name
		for _, root := range roots {
			p.document(root)
		}
		if p.err != nil {
			return nil, p.err
		}
	}
	return &p.manifest, nil
}

// declare rejects the second declaration of an object. within is its project or owner.
func (p *parser) declare(at Position, within, what string) {
	key := within + "\x00" + what
	if first, ok := p.declared[key]; ok {
		p.failf(at, "%s: is already declared at %s:%d; remove one", what, first.File, first.Line)
	}
	p.declared[key] = at
}

func (p *parser) document(root *yaml.Node) {
	var part project
	shares := func(kind cairn.Kind) field {
		return func(n *yaml.Node) {
			p.list(n, func(n *yaml.Node) { part.shares = append(part.shares, p.share(n, kind)) })
		}
	}
	doc := p.object(root, "document", map[string]field{
		"types": func(n *yaml.Node) {
			p.manifest.typesAt = p.at(n)
			p.list(n, p.shareType)
		},
		"project": p.name("project", &part.name),
		"quota":   func(n *yaml.Node) { part.quota = p.quota(n) },
		"shares":  shares(cairn.KindShare),
		"volumes": shares(cairn.KindVolume),
		"groups": func(n *yaml.Node) {
			p.list(n, func(n *yaml.Node) { part.groups = append(part.groups, p.group(n)) })
		},
	})
	if delete(doc.keys, "types"); len(doc.keys) > 0 {
		p.merge(doc, &part)
	}
}

// merge adds a document's part to its project.
func (p *parser) merge(doc source, part *project) {
	name := cmp.Or(part.name, p.scope.Default)
	switch {
	case name == AllProjects:
		p.failf(doc.Position, "document: project is missing; with --project '*' each document has to name one")
	case p.scope.IsExclusive && name != p.scope.Default:
		p.failf(doc.at("project"), "project %s: differs from --project %s; change or remove one of them", name, p.scope.Default)
	}
	into := p.manifest.project(name)
	for _, kind := range []cairn.Kind{cairn.KindShare, cairn.KindVolume, cairn.KindGroup} {
		if at, ok := doc.keys[string(kind)+"s"]; ok {
			into.lists[kind] = at
		}
	}
	if part.quota.limits != nil {
		p.declare(doc.at("quota"), name, "quota")
		into.quota = part.quota
	}
	for _, s := range part.shares {
		p.declare(s.Position, name, s.ref())
	}
	for _, g := range part.groups {
		p.declare(g.Position, name, g.ref())
		for _, m := range g.members {
			p.declare(m.Position, name, "group member "+m.ref)
		}
	}
	into.shares, into.groups = append(into.shares, part.shares...), append(into.groups, part.groups...)
}

func (p *parser) shareType(n *yaml.Node) {
	t := &shareType{}
	t.source = p.object(n, "type", map[string]field{
		"name":        p.name("type", &t.name),
		"format":      p.choice(&t.format, string(cairn.FormatFiles), string(cairn.FormatBlock)),
		"description": p.optional(&t.description),
		"specs":       p.texts(&t.specs),
		"snapshots":   p.snapshots(&t.snapshots, false),
	}, "name")
	if slices.ContainsFunc(p.manifest.types, t.equal) { // the export of each project has all types
		return
	}
	p.declare(t.Position, "", "type/"+t.name)
	p.manifest.types = append(p.manifest.types, t)
}

// equal reports whether two declarations have the same keys and values.
func (t *shareType) equal(other *shareType) bool {
	if t.name != other.name {
		return false
	}
	a, b := *t, *other
	a.source, b.source = source{}, source{}
	return reflect.DeepEqual(a, b) && maps.EqualFunc(t.keys, other.keys, func(Position, Position) bool { return true })
}

func (p *parser) quota(n *yaml.Node) quota {
	q, fields := quota{limits: map[string]int64{}}, map[string]field{}
	for _, l := range limits() {
		fields[l.key] = func(n *yaml.Node) { q.limits[l.key] = l.normalize(p.limit(n, l)) }
	}
	q.source = p.object(n, "quota", fields)
	return q
}

func (p *parser) limit(n *yaml.Node, l limit) int64 {
	switch text := strings.ToLower(p.text(n)); {
	case text == "unlimited":
		return cairn.Unlimited
	case text == l.unset && text != "":
		return unsetLimit
	case l.isSize && text != "0":
		return p.size(n)
	default:
		count, err := strconv.ParseInt(text, 10, 64)
		if err != nil || count < 0 {
			p.failf(p.at(n), "quota: %s %.60q: want a number, or unlimited", l.key, text)
		}
		return count
	}
}

func formatOf(kind cairn.Kind) cairn.Format {
	if kind == cairn.KindVolume {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

func (p *parser) share(n *yaml.Node, kind cairn.Kind) *share {
	s := &share{kind: kind}
	var protocols []string
	for _, protocol := range cairn.Protocols(formatOf(kind)) {
		protocols = append(protocols, string(protocol))
	}
	fields := map[string]field{
		"name":            p.name(string(kind), &s.name),
		"size":            func(n *yaml.Node) { s.size = p.size(n) },
		"type":            p.name("type", &s.typeName),
		"protocol":        p.choice(&s.protocol, protocols...),
		"replicas":        func(n *yaml.Node) { s.replicas = p.replicas(n) },
		"zone":            p.word(&s.zone),
		"service_address": func(n *yaml.Node) { s.address = new(p.address(n)) },
		"description":     p.optional(&s.description),
		"metadata":        p.texts(&s.metadata),
		"protected":       p.boolean(&s.protected),
		"snapshots":       p.snapshots(&s.snapshots, true),
		"backups": func(n *yaml.Node) {
			b := &s.backups
			p.object(n, "backups", map[string]field{"when": p.word(&b.when), "keep": p.word(&b.keep), "to": p.name("repository", &b.repository)}, "when", "keep", "to")
		},
	}
	if kind == cairn.KindVolume {
		fields["bootable"] = p.boolean(&s.bootable)
	} else {
		fields["rules"] = func(n *yaml.Node) { s.rules = p.rules(n) }
	}
	s.source = p.object(n, string(kind), fields, "name")
	return s
}

func (p *parser) replicas(n *yaml.Node) int {
	text := p.text(n)
	count, err := strconv.Atoi(text)
	if err != nil || count < 1 || count > fsm.MaxReplicas {
		p.failf(p.at(n), "replicas %.60q: want 1 to %d", text, fsm.MaxReplicas)
	}
	return count
}

// address returns "" for none.
func (p *parser) address(n *yaml.Node) string {
	text := p.text(n)
	if text == "none" {
		return ""
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		p.failf(p.at(n), "service_address %.60q: want an address with the length of its network, such as 10.0.0.9/24, or none", text)
	}
	return prefix.String()
}

func (p *parser) snapshots(into *plan, allowsNever bool) field {
	return func(n *yaml.Node) {
		found := p.object(n, "snapshots", map[string]field{"when": p.word(&into.when), "keep": p.word(&into.keep)}, "when")
		switch isNever := into.when == cairn.Never; {
		case isNever && !allowsNever:
			p.failf(found.at("when"), "snapshots: never only exempts a share or volume from its type's schedule; remove the key")
		case isNever && into.keep != "":
			p.failf(found.at("keep"), "snapshots: keep cannot be used with never")
		case !isNever && into.keep == "":
			p.failf(found.Position, "snapshots: keep is missing; for example keep: 24x1h,14x1d")
		}
	}
}

func (p *parser) rules(n *yaml.Node) (rules []rule) {
	lines := map[string]int{}
	p.list(n, func(n *yaml.Node) {
		var r rule
		found := p.object(n, "rule", map[string]field{
			"kind":  p.choice(&r.kind, string(cairn.AccessIP), string(cairn.AccessUser), string(cairn.AccessCert)),
			"who":   p.word(&r.who),
			"level": p.choice(&r.level, string(cairn.AccessRW), string(cairn.AccessRO)),
		}, "kind", "who", "level")
		switch r.Position = found.Position; cairn.AccessKind(r.kind) {
		case cairn.AccessUser:
			p.check(found.at("who"), cairn.CheckName("user", r.who))
		case cairn.AccessIP: // in the form that the server stores
			prefix, err := cairn.ParseClient(r.who)
			p.check(found.at("who"), err)
			if r.who = prefix.String(); prefix.IsSingleIP() {
				r.who = prefix.Addr().String()
			}
		}
		if first, ok := lines[r.client()]; ok {
			p.failf(r.Position, "rule for %s: is already in line %d; remove one", r.client(), first)
		}
		lines[r.client()], rules = r.Line, append(rules, r)
	})
	return rules
}

func (p *parser) group(n *yaml.Node) *group {
	g := &group{}
	g.source = p.object(n, "group", map[string]field{
		"name":        p.name("group", &g.name),
		"description": p.optional(&g.description),
		"metadata":    p.texts(&g.metadata),
		"failover":    p.choice(&g.failover, failoverNewest, string(cairn.GroupFailoverSnapshot)),
		"snapshots":   p.snapshots(&g.snapshots, false),
		"members": func(n *yaml.Node) {
			p.list(n, func(n *yaml.Node) { g.members = append(g.members, member{p.at(n), qualify(p.text(n))}) })
		},
	}, "name")
	return g
}
