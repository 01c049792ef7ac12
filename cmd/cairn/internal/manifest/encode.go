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

// These lines start and end an export. A file with the header but no footer is truncated.
const (
	exportHeader = "# Start of cairn export"
	exportFooter = "# End of cairn export"
)

// Encode converts a manifest from FromListing to YAML: one document for what belongs to the
// cluster, and one for each project.
func (m *Manifest) Encode() ([]byte, error) {
	out := bytes.NewBufferString(exportHeader + "\n")
	encoder := yaml.NewEncoder(out)
	encoder.SetIndent(2)
	cluster := newMapping()
	m.encodeCluster(cluster)
	cluster.add("types", sequenceNode(m.types, (*shareType).toYAML))
	addList(cluster, "segment_ranges", m.ranges, (*segmentRange).toYAML)
	documents := []mapping{cluster}
	for _, p := range m.projects {
		documents = append(documents, p.toYAML())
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

func (t *shareType) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", t.name)
	m.addString("format", t.format)
	m.addString("description", *t.description)
	m.addStringMap("specs", t.specs)
	m.addSchedule("snapshots", t.snapshots)
	m.addSchedule("backups", t.backups)
	if *t.private {
		m.addUnquoted("private", "true")
	}
	if len(t.projects) > 0 {
		m.add("projects", sequenceNode(t.projects, stringNode))
	}
	if len(t.defaultFor) > 0 {
		m.add("default_for", sequenceNode(t.defaultFor, stringNode))
	}
	return m.Node
}

// toYAML converts the project to a YAML mapping. It includes empty lists, because `cairn apply
// --prune` skips any kind of resource whose list is absent.
func (p *project) toYAML() mapping {
	m, quota := newMapping(), newMapping()
	m.addString("project", p.name)
	for _, l := range quotaLimits() {
		if n, ok := p.quota.limits[l.key]; ok {
			quota.addUnquoted(l.key, l.format(n))
		}
	}
	if len(quota.Content) > 0 {
		m.add("quota", quota.Node)
	}
	m.addSchedule("backups", p.backups)
	addList(m, "security_services", p.services, (*securityService).toYAML)
	addList(m, "share_networks", p.networks, (*shareNetwork).toYAML)
	p.encodeOffice(m)
	for _, kind := range []cairn.Kind{cairn.KindShare, cairn.KindVolume} {
		shares := slices.DeleteFunc(slices.Clone(p.shares), func(s *share) bool { return s.kind != kind })
		m.add(string(kind)+"s", sequenceNode(shares, (*share).toYAML))
	}
	m.add("groups", sequenceNode(p.groups, (*group).toYAML))
	return m
}

func (s *share) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", s.name)
	m.addUnquoted("size", formatExactSize(s.size))
	m.addString("type", s.typeName)
	m.addString("protocol", s.protocol)
	m.addString("network", s.network)
	if s.isOnFileServer != nil && !*s.isOnFileServer {
		m.addUnquoted("file_server", "false")
	}
	if s.replicas > 1 || s.live.GetMinCopies() > 0 { // A synchronous volume has another default.
		m.addUnquoted("replicas", fmt.Sprint(s.replicas))
	}
	if !s.live.GetServiceAddressAssigned() { // A new share gets an address of its own.
		m.addString("service_address", *s.address)
	}
	m.addLabels(s.labels)
	if *s.protected {
		m.addUnquoted("protected", "true")
	}
	if *s.bootable {
		m.addUnquoted("bootable", "true")
	}
	if s.durability != string(cairn.DurableAlways) {
		m.addString("durability", s.durability)
	}
	if s.warnAt != nil {
		m.addUnquoted("warn_at", fmt.Sprint(*s.warnAt))
	}
	if len(s.rules) > 0 {
		m.add("rules", sequenceNode(s.rules, rule.toYAML))
	}
	m.addSchedule("snapshots", s.snapshots)
	m.addSchedule("backups", s.backups)
	return m.Node
}

func (r rule) toYAML() *yaml.Node {
	m := newMapping()
	m.Style = yaml.FlowStyle
	m.addString("kind", r.kind)
	m.addString("who", r.who)
	m.addString("level", r.level)
	return m.Node
}

func (g *group) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", g.name)
	m.addLabels(g.labels)
	if g.failover != failoverNewest {
		m.addString("failover", g.failover)
	}
	m.add("members", sequenceNode(g.members, func(one member) *yaml.Node { return stringNode(one.ref) }))
	m.addSchedule("snapshots", g.snapshots)
	return m.Node
}

// mapping builds a YAML mapping in a fixed order. Its methods omit empty values.
type mapping struct{ *yaml.Node }

func newMapping() mapping { return mapping{&yaml.Node{Kind: yaml.MappingNode}} }

func (m mapping) add(key string, value *yaml.Node) {
	m.Content = append(m.Content, stringNode(key), value)
}

func (m mapping) addUnquoted(key, value string) {
	m.add(key, &yaml.Node{Kind: yaml.ScalarNode, Value: value})
}

func (m mapping) addString(key, value string) {
	if value != "" {
		m.add(key, stringNode(value))
	}
}

func (m mapping) addStringMap(key string, values map[string]string) {
	if len(values) == 0 {
		return
	}
	inner := newMapping()
	for _, name := range slices.Sorted(maps.Keys(values)) {
		inner.add(name, stringNode(values[name]))
	}
	m.add(key, inner.Node)
}

func (m mapping) addLabels(l labels) {
	m.addString("description", *l.description)
	m.addStringMap("metadata", l.metadata)
}

func (m mapping) addSchedule(key string, p scheduleSpec) {
	if p.when == "" {
		return
	}
	inner := newMapping()
	inner.addString("when", p.when)
	inner.addString("keep", p.keep)
	inner.addString("to", p.repository)
	if p.lock != 0 {
		inner.addString("lock", cairn.FormatDuration(p.lock))
	}
	m.add(key, inner.Node)
}

func sequenceNode[T any](items []T, node func(T) *yaml.Node) *yaml.Node {
	n := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range items {
		n.Content = append(n.Content, node(item))
	}
	return n
}

var (
	plainText = regexp.MustCompile(`^\w[\w./,-]*( [\w./,-]+)*$`)
	// yaml11Boolean matches the words that YAML 1.1, which many other tools use, reads as true or
	// false.
	yaml11Boolean = regexp.MustCompile(`^(?i:y|n|yes|no|on|off)$`)
)

// stringNode returns a YAML string node, quoted unless the text is simple. The YAML encoder
// additionally quotes text that would parse as a non-string, such as a number.
func stringNode(text string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	if !plainText.MatchString(text) || yaml11Boolean.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
