package manifest

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Scope restricts which projects the files may declare.
type Scope struct {
	// Default is the project for documents without a project key. If it is AllProjects, every
	// document must have that key.
	Default string
	// IsExclusive rejects documents for any project other than Default.
	IsExclusive bool
	// WhyNoDefault, if set, rejects documents without a project key with this explanation.
	WhyNoDefault string
}

// parser builds a manifest from YAML documents.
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
		roots, err := f.parseDocuments()
		if err != nil {
			return nil, f.blameInvisibleCharacter(scope, err)
		}
		p.file = f.Name
		for _, root := range roots {
			p.parseDocument(root)
		}
		if p.err != nil {
			return nil, f.blameInvisibleCharacter(scope, p.err)
		}
	}
	return &p.manifest, nil
}

// recordUniqueDeclaration records the declaration of an object and rejects a duplicate. The within
// parameter names the object's project or owner.
func (p *parser) recordUniqueDeclaration(at Position, within, what string) {
	key := within + "\x00" + what
	if first, ok := p.declared[key]; ok {
		p.failf(at, "%s: is already declared at %s:%d; remove one", what, first.File, first.Line)
	}
	p.declared[key] = at
}

func (p *parser) parseDocument(root *yaml.Node) {
	var part project
	shares := func(kind cairn.Kind) field {
		return func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { part.shares = append(part.shares, p.parseShare(n, kind)) })
		}
	}
	doc := p.decodeObject(root, "document", map[string]field{
		"types": func(n *yaml.Node) {
			p.manifest.typesAt = p.positionOf(n)
			p.decodeList(n, p.parseShareType)
		},
		"pools":          func(n *yaml.Node) { p.decodeList(n, p.parsePool) },
		"protocols":      func(n *yaml.Node) { p.decodeList(n, p.parseProtocol) },
		"repositories":   func(n *yaml.Node) { p.decodeList(n, p.parseRepository) },
		"address_ranges": func(n *yaml.Node) { p.decodeList(n, p.parseAddressRange) },
		"segment_ranges": func(n *yaml.Node) { p.decodeList(n, p.parseSegmentRange) },
		"security_services": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { part.services = append(part.services, p.parseSecurityService(n)) })
		},
		"share_networks": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { part.networks = append(part.networks, p.parseShareNetwork(n)) })
		},
		"file_server": func(n *yaml.Node) { part.fileServer = p.parseFileServer(n) },
		"user_groups": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { part.userGroups = append(part.userGroups, p.parseUserGroup(n)) })
		},
		"project": p.resourceNameDecoder("project", &part.name),
		"quota":   func(n *yaml.Node) { part.quota = p.parseQuota(n) },
		"backups": p.backupScheduleDecoder(&part.backups, cairn.KindProject),
		"shares":  shares(cairn.KindShare),
		"volumes": shares(cairn.KindVolume),
		"groups": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) { part.groups = append(part.groups, p.parseGroup(n)) })
		},
	})
	for _, key := range []string{"pools", "protocols", "repositories", "address_ranges", "types", "segment_ranges"} {
		delete(doc.keys, key)
	}
	if len(doc.keys) > 0 {
		p.mergeProject(doc, &part)
	}
}

// mergeProject adds the declarations of one document to its project.
func (p *parser) mergeProject(doc source, part *project) {
	name := cmp.Or(part.name, p.scope.Default)
	switch {
	case part.name == "" && p.scope.WhyNoDefault != "":
		p.failf(doc.Position, "document: project is missing; %s", p.scope.WhyNoDefault)
	case name == AllProjects:
		p.failf(doc.Position, "document: project is missing; with --project '*' each document has to name one")
	case p.scope.IsExclusive && name != p.scope.Default:
		p.failf(doc.keyPosition("project"), "project %s: differs from --project %s; change or remove one of them", name, p.scope.Default)
	}
	into := p.manifest.getOrAddProject(name)
	for _, kind := range []cairn.Kind{cairn.KindShare, cairn.KindVolume, cairn.KindGroup} {
		if at, ok := doc.keys[string(kind)+"s"]; ok {
			into.lists[kind] = at
		}
	}
	if part.quota.limits != nil {
		p.recordUniqueDeclaration(doc.keyPosition("quota"), name, "quota")
		into.quota = part.quota
	}
	if at, ok := doc.keys["backups"]; ok {
		p.recordUniqueDeclaration(at, name, "backups")
		into.backups, into.backupsAt = part.backups, at
	}
	for _, s := range part.shares {
		p.recordUniqueDeclaration(s.Position, name, s.ref())
	}
	for _, g := range part.groups {
		p.recordUniqueDeclaration(g.Position, name, g.ref())
		for _, m := range g.members {
			p.recordUniqueDeclaration(m.Position, name, "group member "+m.ref)
		}
	}
	for _, s := range part.services {
		p.recordUniqueDeclaration(s.Position, name, "security-service/"+s.name)
	}
	for _, n := range part.networks {
		p.recordUniqueDeclaration(n.Position, name, "share-network/"+n.name)
	}
	p.mergeOffice(doc, part, into)
	into.services, into.networks = append(into.services, part.services...), append(into.networks, part.networks...)
	into.shares, into.groups = append(into.shares, part.shares...), append(into.groups, part.groups...)
}

func (p *parser) parseShareType(n *yaml.Node) {
	t := &shareType{}
	t.source = p.decodeObject(n, "type", map[string]field{
		"name":        p.resourceNameDecoder("type", &t.name),
		"format":      p.enumDecoder(&t.format, string(cairn.FormatFiles), string(cairn.FormatBlock)),
		"description": p.optionalTextDecoder(&t.description),
		"specs":       p.stringMapDecoder(&t.specs),
		"snapshots":   p.snapshotScheduleDecoder(&t.snapshots, false),
		"backups":     p.backupScheduleDecoder(&t.backups, cairn.KindType),
		"private":     p.boolDecoder(&t.private),
		"projects": func(n *yaml.Node) {
			t.projects = []string{}
			p.decodeList(n, func(n *yaml.Node) {
				t.projects = append(t.projects, "")
				p.resourceNameDecoder("project", &t.projects[len(t.projects)-1])(n)
			})
			slices.Sort(t.projects)
		},
		"default_for": p.defaultForDecoder(&t.defaultFor),
	}, "name")
	// Allow identical duplicates of a share type, because the export of each project repeats all
	// types.
	if slices.ContainsFunc(p.manifest.types, t.equal) {
		return
	}
	p.recordUniqueDeclaration(t.Position, "", "type/"+t.name)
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

func (p *parser) parseQuota(n *yaml.Node) quota {
	q, fields := quota{limits: map[string]int64{}}, map[string]field{}
	for _, l := range quotaLimits() {
		fields[l.key] = func(n *yaml.Node) { q.limits[l.key] = l.unsetIfDefault(p.parseLimit(n, l)) }
	}
	q.source = p.decodeObject(n, "quota", fields)
	return q
}

func (p *parser) parseLimit(n *yaml.Node, l limit) int64 {
	switch text := strings.ToLower(p.decodeText(n)); {
	case text == "unlimited":
		return cairn.Unlimited
	case text == l.unset && text != "":
		return unsetLimit
	case l.isSize && text != "0":
		return p.decodeSize(n)
	default:
		count, err := strconv.ParseInt(text, 10, 64)
		if err != nil || count < 0 {
			p.failf(p.positionOf(n), "quota: %s %.60q: want a number, or unlimited", l.key, text)
		}
		return count
	}
}

func storageFormatForKind(kind cairn.Kind) cairn.Format {
	if kind == cairn.KindVolume {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

func (p *parser) parseShare(n *yaml.Node, kind cairn.Kind) *share {
	s := &share{kind: kind}
	var protocols []string
	for _, protocol := range cairn.Protocols(storageFormatForKind(kind)) {
		protocols = append(protocols, string(protocol))
	}
	fields := map[string]field{
		"name":            p.resourceNameDecoder(string(kind), &s.name),
		"size":            func(n *yaml.Node) { s.size = p.decodeSize(n) },
		"type":            p.resourceNameDecoder("type", &s.typeName),
		"protocol":        p.enumDecoder(&s.protocol, protocols...),
		"replicas":        func(n *yaml.Node) { s.replicas = p.parseReplicaCount(n) },
		"zone":            p.nonEmptyTextDecoder(&s.zone),
		"service_address": func(n *yaml.Node) { s.address = new(p.parseServiceAddress(n)) },
		"description":     p.optionalTextDecoder(&s.description),
		"metadata":        p.stringMapDecoder(&s.metadata),
		"protected":       p.boolDecoder(&s.protected),
		"snapshots":       p.snapshotScheduleDecoder(&s.snapshots, true),
		"backups":         p.backupScheduleDecoder(&s.backups, kind),
	}
	if kind == cairn.KindVolume {
		fields["bootable"] = p.boolDecoder(&s.bootable)
	} else {
		fields["rules"] = func(n *yaml.Node) { s.rules = p.parseRules(n) }
		fields["network"] = p.resourceNameDecoder("share network", &s.network)
		fields["file_server"] = p.boolDecoder(&s.isOnFileServer)
		fields["durability"] = p.enumDecoder(&s.durability, string(cairn.DurableAlways), string(cairn.DurableOnFlush))
		fields["warn_at"] = func(n *yaml.Node) { s.warnAt = p.parseWarnAt(n) }
	}
	s.source = p.decodeObject(n, string(kind), fields, "name")
	return s
}

func (p *parser) parseReplicaCount(n *yaml.Node) int {
	text := p.decodeText(n)
	count, err := strconv.Atoi(text)
	if err != nil || count < 1 || count > fsm.MaxReplicas {
		p.failf(p.positionOf(n), "replicas %.60q: want 1 to %d", text, fsm.MaxReplicas)
	}
	return count
}

// parseServiceAddress parses an address with a prefix length. It returns "" for "none".
func (p *parser) parseServiceAddress(n *yaml.Node) string {
	text := p.decodeText(n)
	if text == "none" {
		return ""
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		p.failf(p.positionOf(n), "service_address %.60q: want an address with the length of its network, such as 10.0.0.9/24, or none", text)
	}
	return prefix.String()
}

func (p *parser) snapshotScheduleDecoder(into *scheduleSpec, allowsNever bool) field {
	return func(n *yaml.Node) {
		found := p.decodeObject(n, "snapshots", map[string]field{
			"when": p.nonEmptyTextDecoder(&into.when), "keep": p.nonEmptyTextDecoder(&into.keep), "lock": p.lockDecoder(&into.lock),
		}, "when")
		switch isNever := into.when == cairn.Never; {
		case isNever && !allowsNever:
			p.failf(found.keyPosition("when"), "snapshots: never only exempts a share or volume from its type's schedule; remove the key")
		case isNever && into.keep != "":
			p.failf(found.keyPosition("keep"), "snapshots: keep cannot be used with never")
		case isNever && into.lock != 0:
			p.failf(found.keyPosition("lock"), "snapshots: lock cannot be used with never")
		case !isNever && into.keep == "":
			p.failf(found.Position, "snapshots: keep is missing; for example keep: 24x1h,14x1d")
		}
	}
}

func (p *parser) lockDecoder(into *time.Duration) field {
	return func(n *yaml.Node) {
		var text string
		p.nonEmptyTextDecoder(&text)(n)
		lock, err := cairn.ParseDuration(text)
		if *into = lock.Truncate(time.Second); err != nil || *into <= 0 {
			p.failf(p.positionOf(n), "lock %.40q: want a duration such as 12h or 14d", text)
		}
	}
}

func (p *parser) parseRules(n *yaml.Node) (rules []rule) {
	lines := map[string]int{}
	p.decodeList(n, func(n *yaml.Node) {
		var r rule
		found := p.decodeObject(n, "rule", map[string]field{
			"kind":  p.enumDecoder(&r.kind, string(cairn.AccessIP), string(cairn.AccessUser), string(cairn.AccessCert), string(cairn.AccessDomain), string(cairn.AccessGroup)),
			"who":   p.nonEmptyTextDecoder(&r.who),
			"level": p.enumDecoder(&r.level, string(cairn.AccessRW), string(cairn.AccessRO), string(cairn.AccessAdmin), string(cairn.AccessHome)),
		}, "kind", "who", "level")
		switch r.Position = found.Position; cairn.AccessKind(r.kind) {
		case cairn.AccessUser:
			p.recordError(found.keyPosition("who"), cairn.CheckName("user", r.who))
		case cairn.AccessIP: // Convert the address to the form that the server stores.
			prefix, err := cairn.ParseClient(r.who)
			p.recordError(found.keyPosition("who"), err)
			if r.who = prefix.String(); prefix.IsSingleIP() {
				r.who = prefix.Addr().String()
			}
		}
		if first, ok := lines[r.clientKey()]; ok {
			p.failf(r.Position, "rule for %s: is already in line %d; remove one", r.clientKey(), first)
		}
		lines[r.clientKey()], rules = r.Line, append(rules, r)
	})
	return rules
}

func (p *parser) parseGroup(n *yaml.Node) *group {
	g := &group{}
	g.source = p.decodeObject(n, "group", map[string]field{
		"name":        p.resourceNameDecoder("group", &g.name),
		"description": p.optionalTextDecoder(&g.description),
		"metadata":    p.stringMapDecoder(&g.metadata),
		"failover":    p.enumDecoder(&g.failover, failoverNewest, string(cairn.GroupFailoverSnapshot)),
		"snapshots":   p.snapshotScheduleDecoder(&g.snapshots, false),
		"members": func(n *yaml.Node) {
			p.decodeList(n, func(n *yaml.Node) {
				g.members = append(g.members, member{p.positionOf(n), addDefaultKindPrefix(p.decodeText(n))})
			})
		},
	}, "name")
	return g
}
