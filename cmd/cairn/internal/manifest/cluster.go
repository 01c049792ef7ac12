package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A plan deletes no pools, protocols or repositories, and formats no device. A file that is out of
// date must not cost data, and the cluster forgets the password of a removed repository.

type pool struct {
	source
	spec    *pb.AddPoolRequest
	isAdded bool // set for an existing pool that is not in its node's configuration file
}

type protocol struct {
	source
	name   string
	values map[string]string // nil if not declared
}

type repository struct {
	source
	name, location                           string
	passwordFile, accessKeyID, secretKeyFile string
	restUser, restPasswordFile               string
	appendOnly                               string // "" if not declared, and "off" for an existing repository that is not
	members                                  *bool
}

// HasPools reports whether the manifest has pools.
func (m *Manifest) HasPools() bool { return len(m.pools) > 0 }

// HasSettings reports whether the manifest has protocols or repositories.
func (m *Manifest) HasSettings() bool { return len(m.protocols)+len(m.repositories) > 0 }

func (p *parser) parsePool(n *yaml.Node) {
	spec := &pb.AddPoolRequest{}
	percent := func(into *int64, low, high int64) field {
		return func(n *yaml.Node) {
			text := p.decodeText(n)
			value, err := strconv.ParseInt(text, 10, 64)
			if *into = value; err != nil || value < low || value > high {
				p.failf(p.positionOf(n), "%.60q: want a number from %d to %d", text, low, high)
			}
		}
	}
	found := p.decodeObject(n, "pool", map[string]field{
		"name": func(n *yaml.Node) {
			spec.Pool = p.decodeText(n)
			if node, name, _ := strings.Cut(spec.Pool, "/"); cmp.Or(cairn.CheckName("node", node), cairn.CheckName("pool", name)) != nil {
				p.failf(p.positionOf(n), "pool %.60q: want NODE/POOL, such as n1/data", spec.Pool)
			}
		},
		"driver":                    p.enumDecoder(&spec.Driver, "dir", "btrfs", "zfs", "lvm"),
		"location":                  p.nonEmptyTextDecoder(&spec.Location),
		"max_size":                  func(n *yaml.Node) { spec.MaxSize = p.decodeSize(n) },
		"filesystem":                p.enumDecoder(&spec.Filesystem, "xfs", "ext4"),
		"reserved_percent":          percent(&spec.ReservedPercent, 0, 99),
		"over_subscription_percent": percent(&spec.OverSubscriptionPercent, 100, 10000),
	}, "name", "location")
	p.recordUniqueDeclaration(found.Position, "", "pool/"+spec.GetPool())
	p.manifest.pools = append(p.manifest.pools, &pool{source: found, spec: spec})
}

func (p *parser) parseProtocol(n *yaml.Node) {
	var names []string
	for _, name := range cairn.SettingProtocols() {
		names = append(names, string(name))
	}
	one := &protocol{}
	one.source = p.decodeObject(n, "protocol", map[string]field{"name": p.enumDecoder(&one.name, names...), "values": p.stringMapDecoder(&one.values)}, "name")
	maps.DeleteFunc(one.values, func(_, value string) bool { return value == "" }) // The server stores no empty value.
	p.recordUniqueDeclaration(one.Position, "", "protocol/"+one.name)
	p.manifest.protocols = append(p.manifest.protocols, one)
}

func (p *parser) parseRepository(n *yaml.Node) {
	r := &repository{}
	r.source = p.decodeObject(n, "repository", map[string]field{
		"name":               p.resourceNameDecoder("repository", &r.name),
		"location":           p.nonEmptyTextDecoder(&r.location),
		"password_file":      p.pathDecoder(&r.passwordFile),
		"access_key_id":      p.nonEmptyTextDecoder(&r.accessKeyID),
		"secret_key_file":    p.pathDecoder(&r.secretKeyFile),
		"rest_user":          p.nonEmptyTextDecoder(&r.restUser),
		"rest_password_file": p.pathDecoder(&r.restPasswordFile),
		"members":            p.boolDecoder(&r.members),
		"append_only":        p.nonEmptyTextDecoder(&r.appendOnly),
	}, "name", "location")
	if (r.restUser == "") != (r.restPasswordFile == "") {
		p.failf(r.Position, "repository/%s: rest_user and rest_password_file need each other", r.name)
	}
	if (r.accessKeyID == "") != (r.secretKeyFile == "") {
		p.failf(r.Position, "repository/%s: access_key_id and secret_key_file need each other", r.name)
	}
	p.recordUniqueDeclaration(r.Position, "", "repository/"+r.name)
	p.manifest.repositories = append(p.manifest.repositories, r)
}

// addClusterFromListing omits the settings that only the files of nodes have.
func (m *Manifest) addClusterFromListing(l Listing) {
	for _, live := range l.Pools {
		m.pools = append(m.pools, &pool{isAdded: live.GetAdded(), spec: &pb.AddPoolRequest{
			Pool: live.GetName(), Driver: live.GetDriver(), Location: live.GetLocation(), MaxSize: live.GetMaxSize(), Filesystem: live.GetFilesystem(),
			ReservedPercent: live.GetReservedPercent(), OverSubscriptionPercent: live.GetOverSubscriptionPercent(),
		}})
	}
	for _, live := range l.AddressRanges {
		m.addressRanges = append(m.addressRanges, &addressRange{spec: live})
	}
	for _, live := range l.Settings {
		switch values := live.GetValues(); {
		case live.GetUpdatedAt() == "":
		case live.GetKind() == string(cairn.KindProtocol):
			m.protocols = append(m.protocols, &protocol{name: live.GetName(), values: values})
		case live.GetKind() == string(cairn.KindRepository):
			m.repositories = append(m.repositories, &repository{
				name: live.GetName(), location: values[cairn.SettingLocation], members: new(values[cairn.SettingMembers] == "true"),
				appendOnly: cmp.Or(values[cairn.SettingAppendOnly], "off"),
			})
		}
	}
}

func (m *Manifest) encodeCluster(into mapping) {
	addList(into, "pools", slices.DeleteFunc(slices.Clone(m.pools), func(p *pool) bool { return !p.isAdded }), (*pool).toYAML)
	addList(into, "protocols", m.protocols, (*protocol).toYAML)
	addList(into, "repositories", m.repositories, (*repository).toYAML)
	addList(into, "address_ranges", m.addressRanges, (*addressRange).toYAML)
}

func (p *pool) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", p.spec.GetPool())
	m.addString("driver", p.spec.GetDriver())
	m.addString("location", p.spec.GetLocation())
	m.addString("filesystem", p.spec.GetFilesystem())
	if size := p.spec.GetMaxSize(); size > 0 {
		m.addUnquoted("max_size", formatExactSize(size))
	}
	if n := p.spec.GetReservedPercent(); n > 0 {
		m.addUnquoted("reserved_percent", fmt.Sprint(n))
	}
	if n := p.spec.GetOverSubscriptionPercent(); n > 100 {
		m.addUnquoted("over_subscription_percent", fmt.Sprint(n))
	}
	return m.Node
}

func (p *protocol) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", p.name)
	m.addStringMap("values", p.values)
	return m.Node
}

func (r *repository) toYAML() *yaml.Node {
	m := newMapping()
	m.addString("name", r.name)
	m.addString("location", r.location)
	if *r.members {
		m.addUnquoted("members", "true")
	}
	if r.appendOnly != "off" {
		m.addString("append_only", r.appendOnly)
	}
	return m.Node
}

func (p *planner) planCluster(want, have *Manifest) {
	pools := indexBy(have.pools, func(one *pool) string { return one.spec.GetPool() })
	for _, one := range want.pools {
		p.planPool(one, pools[one.spec.GetPool()])
	}
	protocols := indexBy(have.protocols, func(one *protocol) string { return one.name })
	for _, one := range want.protocols {
		p.planProtocol(one, protocols[one.name])
	}
	// Only one repository can be open to members, so close one before opening another.
	repositories, before := indexBy(have.repositories, func(one *repository) string { return one.name }), len(p.Changes)
	for _, opens := range []bool{false, true} {
		for _, one := range want.repositories {
			if (one.members != nil && *one.members) == opens {
				p.planRepository(one, repositories[one.name], opens && len(p.Changes) > before)
			}
		}
	}
	p.planAddressRanges(want, have)
	p.hasPendingCluster = len(p.Changes) > 0
}

func (p *planner) planPool(want, have *pool) {
	s := &objectPlanner{planner: p, ref: "pool/" + want.spec.GetPool()}
	if have == nil {
		s.addChange(want.Position, stageCluster, Create, want.spec, "add (%s at %s)", cmp.Or(want.spec.GetDriver(), "dir"), want.spec.GetLocation())
		return
	}
	a, b := want.spec, have.spec
	differs := map[string]bool{
		"driver": a.Driver != b.Driver, "location": filepath.Clean(a.Location) != filepath.Clean(b.Location), "max_size": a.MaxSize != b.MaxSize,
		"filesystem": a.Filesystem != b.Filesystem, "reserved_percent": a.ReservedPercent != b.ReservedPercent,
		"over_subscription_percent": a.OverSubscriptionPercent != b.OverSubscriptionPercent,
	}
	for _, key := range slices.Sorted(maps.Keys(want.keys)) {
		if differs[key] {
			p.recordError(want.keyPosition(key).preconditionf("%s: exists with another %s, which apply does not change; see: cairn pool show %s", s.ref, key, a.Pool))
		}
	}
}

func (p *planner) planProtocol(want, have *protocol) {
	s := &objectPlanner{planner: p, ref: "protocol/" + want.name}
	request := &pb.EnableProtocolRequest{Name: want.name, Values: want.values, Replace: want.values != nil}
	switch {
	case have == nil:
		s.addChange(want.Position, stageCluster, Create, request, "enable (%s)", formatProtocolValues(want.values))
	case want.values != nil && !maps.Equal(want.values, have.values):
		s.addChange(want.keyPosition("values"), stageCluster, Update, request, "values (%s) -> (%s)", formatProtocolValues(have.values), formatProtocolValues(want.values))
	}
}

func formatProtocolValues(values map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		pairs = append(pairs, key+"="+values[key])
	}
	return cmp.Or(strings.Join(pairs, ", "), "defaults")
}

// planRepository sends the secrets only for a new repository. The API does not return them, so a
// plan cannot compare them.
func (p *planner) planRepository(want, have *repository, isPending bool) {
	s := &objectPlanner{planner: p, ref: "repository/" + want.name, isPending: isPending}
	request := &pb.AddRepositoryRequest{Name: want.name, Location: want.location, Members: want.members, AppendOnly: want.appendOnly}
	switch {
	case have == nil && want.passwordFile == "":
		// A generated password would have to be printed, and the output of apply is often logged.
		p.recordError(want.invalidf("%s: does not exist, and password_file is missing; name a file with the password that encrypts its backups", s.ref))
	case have == nil:
		request.AccessKeyId, request.RestUser = want.accessKeyID, want.restUser
		s.addChange(want.Position, stageCluster, Create, request, "add (%s)", want.location)
		p.lastChange().PasswordFile, p.lastChange().SecretKeyFile = want.passwordFile, want.secretKeyFile
		p.lastChange().RESTPasswordFile = want.restPasswordFile
	case want.location != have.location:
		p.recordError(want.keyPosition("location").preconditionf("%s: is at %s, which apply does not change; declare a repository with a new name, or see --relocate in: cairn repository add --help", s.ref, have.location))
	case valueIfChanged(want.members, have.members) != nil:
		s.addChange(want.keyPosition("members"), stageCluster, Update, request, "members %t -> %t", *have.members, *want.members)
	case want.appendOnly != "" && want.appendOnly != have.appendOnly:
		s.addChange(want.keyPosition("append_only"), stageCluster, Update, request, "append_only %s -> %s", have.appendOnly, want.appendOnly)
	}
}
