package manifest

import (
	"bytes"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
)

// An export has these lines. A file with the first but not the second is truncated.
const (
	exportHeader = "# Start of cairn export"
	exportFooter = "# End of cairn export"
)

// Encode returns what Current found as YAML: a document of types, and one for each project.
func (m *Manifest) Encode() ([]byte, error) {
	out := bytes.NewBufferString(exportHeader + "\n")
	encoder := yaml.NewEncoder(out)
	encoder.SetIndent(2)
	types := newMapping()
	types.add("types", sequence(m.types, (*shareType).node))
	documents := []mapping{types}
	for _, p := range m.projects {
		documents = append(documents, p.node())
	}
	for _, document := range documents {
		if err := encoder.Encode(document.Node); err != nil {
			return nil, fmt.Errorf("export: %w", err)
		}
	}
	if err := encoder.Close(); err != nil {
		return nil, fmt.Errorf("export: %w", err)
	}
	out.WriteString(exportFooter + "\n")
	return out.Bytes(), nil
}

func (t *shareType) node() *yaml.Node {
	m := newMapping()
	m.text("name", t.name)
	m.text("format", t.format)
	m.text("description", *t.description)
	m.texts("specs", t.specs)
	m.plan("snapshots", t.snapshots)
	return m.Node
}

// node writes empty lists, too, so that the document covers all kinds when it is pruned.
func (p *project) node() mapping {
	m, quota := newMapping(), newMapping()
	m.text("project", p.name)
	for _, l := range limits() {
		if n, ok := p.quota.limits[l.key]; ok {
			quota.plain(l.key, l.format(n))
		}
	}
	if len(quota.Content) > 0 {
		m.add("quota", quota.Node)
	}
	for _, kind := range []cairn.Kind{cairn.KindShare, cairn.KindVolume} {
		shares := slices.DeleteFunc(slices.Clone(p.shares), func(s *share) bool { return s.kind != kind })
		m.add(string(kind)+"s", sequence(shares, (*share).node))
	}
	m.add("groups", sequence(p.groups, (*group).node))
	return m
}

func (s *share) node() *yaml.Node {
	m := newMapping()
	m.text("name", s.name)
	m.plain("size", exactSize(s.size))
	m.text("type", s.typeName)
	m.text("protocol", s.protocol)
	if s.replicas > 1 {
		m.plain("replicas", fmt.Sprint(s.replicas))
	}
	m.text("service_address", *s.address)
	m.labels(s.labels)
	if *s.protected {
		m.plain("protected", "true")
	}
	if *s.bootable {
		m.plain("bootable", "true")
	}
	if len(s.rules) > 0 {
		m.add("rules", sequence(s.rules, rule.node))
	}
	m.plan("snapshots", s.snapshots)
	m.plan("backups", s.backups)
	return m.Node
}

func (r rule) node() *yaml.Node {
	m := newMapping()
	m.Style = yaml.FlowStyle
	m.text("kind", r.kind)
	m.text("who", r.who)
	m.text("level", r.level)
	return m.Node
}

func (g *group) node() *yaml.Node {
	m := newMapping()
	m.text("name", g.name)
	m.labels(g.labels)
	if g.failover != failoverNewest {
		m.text("failover", g.failover)
	}
	m.add("members", sequence(g.members, func(one member) *yaml.Node { return scalar(one.ref) }))
	m.plan("snapshots", g.snapshots)
	return m.Node
}

// mapping builds a YAML mapping in a fixed order. Its methods omit empty values.
type mapping struct{ *yaml.Node }

func newMapping() mapping { return mapping{&yaml.Node{Kind: yaml.MappingNode}} }

func (m mapping) add(key string, value *yaml.Node) { m.Content = append(m.Content, scalar(key), value) }

func (m mapping) plain(key, value string) {
	m.add(key, &yaml.Node{Kind: yaml.ScalarNode, Value: value})
}

func (m mapping) text(key, value string) {
	if value != "" {
		m.add(key, scalar(value))
	}
}

func (m mapping) texts(key string, values map[string]string) {
	if len(values) == 0 {
		return
	}
	inner := newMapping()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		inner.add(name, scalar(values[name]))
	}
	m.add(key, inner.Node)
}

func (m mapping) labels(l labels) {
	m.text("description", *l.description)
	m.texts("metadata", l.metadata)
}

func (m mapping) plan(key string, p plan) {
	if p.when == "" {
		return
	}
	inner := newMapping()
	inner.text("when", p.when)
	inner.text("keep", p.keep)
	inner.text("to", p.repository)
	m.add(key, inner.Node)
}

func sequence[T any](items []T, node func(T) *yaml.Node) *yaml.Node {
	n := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range items {
		n.Content = append(n.Content, node(item))
	}
	return n
}

var (
	plainText = regexp.MustCompile(`^\w[\w./,-]*( [\w./,-]+)*$`)
	// oldBoolean is what YAML 1.1, and so many other tools, read as true or false.
	oldBoolean = regexp.MustCompile(`^(?i:y|n|yes|no|on|off)$`)
)

// scalar quotes all but simple text. The encoder also quotes what it would read as another type.
func scalar(text string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	if !plainText.MatchString(text) || oldBoolean.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
