package manifest

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A plan deletes no segment ranges, security services, share networks or subnets. A network cannot
// be deleted while its pruned shares are in the recycle bin, and the others depend on networks.

func (p *planner) planSegmentRanges(want, have *Manifest) {
	current := indexBy(have.ranges, func(r *segmentRange) string { return r.spec.GetName() })
	for _, r := range want.ranges {
		s := &objectPlanner{planner: p, ref: "segment-range/" + r.spec.GetName()}
		switch old := current[r.spec.GetName()]; {
		case old == nil:
			s.addChange(r.Position, stagePrepare, Create, &pb.CreateSegmentRangeRequest{Range: r.spec}, "create")
			p.hasPendingRanges = true
		case !proto.Equal(old.spec, r.spec):
			p.recordError(r.preconditionf("%s: exists with other settings, which cannot change; declare a range with a new name", s.ref))
		}
	}
}

func (p *projectPlanner) planNetworks() {
	services := indexBy(p.have.services, func(s *securityService) string { return s.name })
	for _, s := range p.want.services {
		p.planSecurityService(s, services[s.name])
	}
	p.networks = indexBy(p.have.networks, func(n *shareNetwork) string { return n.name })
	for _, n := range p.want.networks {
		p.planShareNetwork(n, p.networks[n.name])
		p.networks[n.name] = n
	}
}

// planSecurityService sends the password only with a new user, or if none is stored. The API does
// not return passwords, so a plan cannot compare them.
func (p *projectPlanner) planSecurityService(want, have *securityService) {
	s := p.newObjectPlanner("security-service/"+want.name, "")
	if have == nil {
		if want.directory.GetUser() != "" && want.passwordFile == "" {
			p.recordError(want.invalidf("%s: does not exist, and password_file is missing; name a file with the password of its user", s.ref))
		}
		s.addChange(want.Position, stagePrepare, Create, &pb.CreateSecurityServiceRequest{
			Project: s.project, Name: want.name, Kind: want.kind, Description: *cmp.Or(want.description, new("")), Directory: want.directory,
		}, "create (%s)", want.kind)
		p.lastChange().PasswordFile, p.pending[s.ref] = want.passwordFile, true
		return
	}
	update := &pb.UpdateSecurityServiceRequest{
		Service: have.live.GetId(), Project: s.project, Kind: valueIfChanged(&want.kind, &have.kind), Description: valueIfChanged(want.description, have.description),
	}
	declared, current := want.directory.ProtoReflect(), have.directory.ProtoReflect()
	for i, fields := 0, declared.Descriptor().Fields(); i < fields.Len(); i++ {
		field := fields.Get(i)
		if _, ok := want.keys[string(field.Name())]; ok && !declared.Get(field).Equal(current.Get(field)) {
			update.Directory, update.DirectoryFields = want.directory, append(update.DirectoryFields, string(field.Name()))
		}
	}
	hasNewUser := slices.Contains(update.DirectoryFields, "user")
	sendsPassword := want.passwordFile != "" && (hasNewUser || !have.live.GetHasPassword())
	if hasNewUser && want.directory.GetUser() == "" {
		update.Password = new("")
	}
	changed := slices.Clone(update.DirectoryFields)
	for key, isChanged := range map[string]bool{"kind": update.Kind != nil, "description": update.Description != nil, "password": sendsPassword} {
		if isChanged {
			changed = append(changed, key)
		}
	}
	if slices.Sort(changed); len(changed) == 0 {
		return
	}
	s.addChange(want.Position, stagePrepare, Update, update, "change %s", strings.Join(changed, ", "))
	if sendsPassword {
		p.lastChange().PasswordFile = want.passwordFile
	}
}

func (p *planner) lastChange() *Change { return &p.Changes[len(p.Changes)-1] }

func (p *projectPlanner) planShareNetwork(want, have *shareNetwork) {
	s, before := p.newObjectPlanner("share-network/"+want.name, ""), len(p.Changes)
	s.isPending = p.hasPendingRanges || slices.ContainsFunc(want.services, func(name string) bool { return p.pending["security-service/"+name] })
	if have == nil {
		create := &pb.CreateShareNetworkRequest{Project: s.project, Name: want.name, Description: *cmp.Or(want.description, new("")), SecurityServices: want.services}
		for _, one := range want.subnets {
			create.Subnets = append(create.Subnets, one.spec)
		}
		s.addChange(want.Position, stagePrepare, Create, create, "create")
	} else {
		s.planNetworkUpdate(want, have)
	}
	if len(p.Changes) == before {
		return
	}
	p.pending[s.ref] = true
	if c := p.lastChange(); p.hasPendingRanges {
		c.dependsOn = append(c.dependsOn, cairn.ErrDenied, cairn.ErrCapacity)
	}
}

// planNetworkUpdate plans one request, so that a security service can replace another of its kind.
func (s *objectPlanner) planNetworkUpdate(want, have *shareNetwork) {
	update := &pb.UpdateShareNetworkRequest{Network: have.id, Project: s.project, Description: valueIfChanged(want.description, have.description)}
	var texts []string
	if update.Description != nil {
		texts = append(texts, "change description")
	}
	for _, one := range want.subnets {
		if old := have.subnetIn(one.spec.GetZone()); old == nil {
			update.AddSubnets, texts = append(update.AddSubnets, one.spec), append(texts, "add a subnet for zone "+cmp.Or(one.spec.GetZone(), "*"))
		} else if key := firstDifferingSubnetKey(one.spec, old.spec); key != "" {
			s.recordError(one.keyPosition(key).preconditionf("%s: its subnet has another %s, which cannot change; use cairn share-network remove-subnet first", s.ref, key))
		}
	}
	for _, name := range want.services {
		if !slices.Contains(have.services, name) {
			update.Attach, texts = append(update.Attach, name), append(texts, "attach "+name)
		}
	}
	action := Update
	for _, name := range have.services {
		if want.services != nil && !slices.Contains(want.services, name) && s.shouldPrune() {
			action, update.Detach, texts = Delete, append(update.Detach, name), append(texts, "detach "+name)
		}
	}
	stage := stagePrepare
	if action == Delete && len(update.Attach)+len(update.AddSubnets) == 0 {
		stage = stageFinish // Active Directory cannot be detached before its rules are pruned.
	}
	if len(texts) > 0 {
		s.addChange(want.Position, stage, action, update, "%s", strings.Join(texts, ", "))
	}
}

// firstDifferingSubnetKey returns the first declared key whose value the subnet lacks, or "".
func firstDifferingSubnetKey(want, have *pb.Subnet) string {
	segment := proto.CloneOf(have.GetSegment())
	proto.Merge(segment, cmp.Or(want.GetSegment(), &pb.Segment{}))
	switch {
	case !proto.Equal(segment, have.GetSegment()):
		return "segment"
	case want.Ipv4 != nil && !proto.Equal(want.Ipv4, have.Ipv4):
		return "ipv4"
	case want.Ipv6 != nil && !proto.Equal(want.Ipv6, have.Ipv6):
		return "ipv6"
	case want.Mtu != 0 && want.Mtu != have.Mtu:
		return "mtu"
	case want.NeutronNetworkId != "" && want.NeutronNetworkId != have.NeutronNetworkId:
		return "neutron_network"
	case want.NeutronSubnetId != "" && want.NeutronSubnetId != have.NeutronSubnetId:
		return "neutron_subnet"
	}
	return ""
}
