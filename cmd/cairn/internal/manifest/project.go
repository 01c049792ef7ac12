package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// projectPlanner plans the shares, volumes and groups of one project.
type projectPlanner struct {
	*planner
	want, have *project
	needsQuota bool
	// shares holds the shares that exist after the plan, by kind/name reference.
	shares map[string]*share
	// networks holds the share networks that exist after the plan, by name.
	networks map[string]*shareNetwork
	// pending holds the references of shares that the plan creates, retypes or removes from a
	// group, and of the networks and security services that it prepares.
	pending map[string]bool
}

func (p *planner) planProject(want, have *project) {
	pp := &projectPlanner{planner: p, want: want, have: have, shares: indexBy(have.shares, (*share).ref), pending: map[string]bool{}}
	pp.needsQuota = p.planQuota(want.name, want.quota, have.quota)
	pp.planNetworks()
	pp.planUserGroups()
	pp.pending[pendingFileServer] = want.fileServer.hasNewServices(have.fileServer)
	for _, s := range want.shares {
		pp.planShare(s, pp.shares[s.ref()])
	}
	pp.planFileServer()
	declared := indexBy(want.shares, (*share).ref)
	var pruned []*share
	for _, s := range have.shares {
		if declared[s.ref()] == nil && pp.manifestHasListOfKind(s.kind) && p.shouldPrune() {
			pruned = append(pruned, s)
			delete(pp.shares, s.ref())
		} else if t := pp.shares[s.ref()].typeName; p.types[t] == nil && p.Prune && p.Types {
			p.recordError(p.typesAt.preconditionf("type/%s: is not declared, but %s in project %s has it; declare it", t, s.ref(), want.name))
		}
	}
	pp.planGroups()
	for _, s := range pruned {
		pp.planShareDeletion(s)
	}
}

func (p *projectPlanner) manifestHasListOfKind(kind cairn.Kind) bool {
	_, ok := p.want.lists[kind]
	return ok
}

func (p *projectPlanner) newObjectPlanner(ref, target string) *objectPlanner {
	return &objectPlanner{planner: p.planner, project: p.want.name, ref: ref, target: target, isPending: p.pending[ref], needsQuota: p.needsQuota}
}

func (p *projectPlanner) planShareDeletion(have *share) {
	s, at := p.newObjectPlanner(have.ref(), have.live.GetId()), p.want.lists[have.kind]
	if *have.protected {
		p.recordError(at.preconditionf("%s: is not declared, but is protected from deletion; declare it, or first apply it with protected: false", s.ref))
	}
	s.addChange(at, stagePrune, Delete, &pb.DeleteShareRequest{Share: s.target, Project: s.project, Snapshots: p.Snapshots}, "delete (%s)", formatExactSize(have.size))
}

func (p *projectPlanner) planShare(want, have *share) {
	s, before := p.newObjectPlanner(want.ref(), want.ref()), len(p.Changes)
	p.checkFileServerOfShare(want, have)
	if have == nil {
		have = p.planShareCreation(s, want)
	} else {
		s.target = have.live.GetId()
		s.isPending = isShareBusy(have.live, want.typeName)
	}
	wasBusy := s.isPending && have.live != nil
	next := *have
	next.typeName = cmp.Or(want.typeName, have.typeName)
	if next.typeName == cairn.DefaultType && have.typeName == cairn.LocalShareType {
		next.typeName = have.typeName // Release 0.4.0 has chosen it in place of the default type.
	}
	nextType := p.findType(next.typeName)
	if nextType != nil && nextType.specs["replication_type"] == "" && have.live.GetMinCopies() > 0 {
		next.replicas = 1 // The retype removes the mirrors.
	}
	p.validateShareDeclaration(s, want, have, &next)
	if next.typeName != have.typeName {
		s.isPending = s.isPending || p.pendingTypes[next.typeName]
		retype := &pb.RetypeShareRequest{Share: s.target, Project: s.project, Type: next.typeName}
		if nextType != nil && nextType.addsReplicasTo(have.live) && want.replicas > 0 {
			retype.Replicas, next.replicas = int32(want.replicas), want.replicas
		}
		s.addChange(want.keyPosition("type"), stageCreate, Update, retype, "type %s -> %s", have.typeName, next.typeName)
		s.isPending = true
	}
	p.shares[s.ref], p.pending[s.ref] = &next, s.isPending
	if want.size != 0 && want.size != have.size {
		s.addChange(want.keyPosition("size"), stageResize, Update, &pb.ResizeShareRequest{Share: s.target, Project: s.project, Size: want.size, Shrink: want.size < have.size},
			"size %s -> %s", formatExactSize(have.size), formatExactSize(want.size))
	}
	s.planShareSettings(want, &next)
	s.planAccessRules(want, have, p.pending)
	s.planSnapshotSchedule(want.keyPosition("snapshots"), want.snapshots, have.snapshots)
	s.planSchedule(want.keyPosition("backups"), "backups", want.backups, have.backups, &pb.PlanBackupsRequest{
		Share: s.target, Project: s.project, When: want.backups.when, Keep: want.backups.keep, Repository: want.backups.repository,
	})
	if wasBusy && (len(p.Changes) > before || have.live.GetStatus() == string(cairn.StatusCreating)) {
		p.Busy = append(p.Busy, have.live)
	}
}

// addsReplicasTo reports whether a retype of the share to t adds replicas. Earlier releases report
// no desired number, and add only mirrors.
func (t *shareType) addsReplicasTo(live *pb.Share) bool {
	hasStandbys := cmp.Or(t.specs[cairn.SpecDefaultReplicas], "1") != "1"
	return cairn.ReplicationType(t.specs["replication_type"]).IsSynchronous() || hasStandbys && live.GetDesiredReplicas() > 0
}

// isShareBusy reports whether a share is unavailable or has a running task. A running move to
// another pool counts only if the share does not have the declared type (typeName) yet. Such a move
// may be in the process of changing the type.
func isShareBusy(live *pb.Share, typeName string) bool {
	isRetyped := isRunning(live.GetMove()) && typeName != "" && typeName != live.GetType()
	return live.GetStatus() != string(cairn.StatusAvailable) || isRunning(live.GetTask()) || isRetyped
}

// planShareCreation plans the creation of a share and returns the share as it will be created.
func (p *projectPlanner) planShareCreation(s *objectPlanner, want *share) *share {
	have := &share{
		kind: want.kind, name: want.name, typeName: cmp.Or(want.typeName, p.defaultTypeName(p.want.name, want.kind)), protocol: want.protocol, size: want.size, network: want.network,
		replicas: max(1, want.replicas), labels: labels{cmp.Or(want.description, new("")), want.metadata},
		address: cmp.Or(want.address, new("")), protected: new(false), bootable: new(false),
	}
	if want.size == 0 {
		p.recordError(want.invalidf("%s: does not exist, and size is missing; add one, such as size: 10GiB", s.ref))
	}
	s.isPending = p.pendingTypes[have.typeName] || p.pending["share-network/"+want.network]
	s.addChange(want.Position, p.creationStage(want), Create, &pb.CreateShareRequest{
		Project: s.project, Name: have.name, Format: string(storageFormatForKind(have.kind)), Size: have.size, Type: have.typeName, Protocol: have.protocol,
		Replicas: int32(want.replicas), Zone: want.zone, Network: want.network, ServiceAddress: *have.address, Description: *have.description, Metadata: have.metadata,
	}, "create (%s, type %s)", formatExactSize(have.size), have.typeName)
	s.isPending = true
	return have
}

// findType returns a declared or existing type, or nil.
func (p *planner) findType(name string) *shareType {
	builtIn := cairn.BuiltInType(name)
	if t := p.types[name]; t != nil || builtIn == nil {
		return t
	}
	// The server stores a built-in type with its first share.
	specs := map[string]string{"snapshot_support": "true", "replication_type": string(builtIn.Replication)}
	maps.Copy(specs, builtIn.Specs)
	return &shareType{name: name, format: string(builtIn.Format), specs: specs}
}

// validateShareDeclaration rejects declared changes to a share that the API cannot make. It also
// checks new shares and shares of new types, which a dry run on the server cannot validate.
func (p *projectPlanner) validateShareDeclaration(s *objectPlanner, want, have, next *share) {
	typeName := next.typeName
	t := p.findType(typeName)
	if t == nil && have.live != nil && typeName == have.typeName {
		// The share keeps a private type that the caller cannot see. The server validates the
		// changes.
		t = &shareType{name: typeName, format: have.live.GetFormat(), specs: map[string]string{"snapshot_support": "true", "replication_type": "dr"}}
	}
	switch {
	case t == nil:
		p.recordError(want.keyPosition("type").preconditionf("%s: type %s is not declared; declare it under types, or use another one", s.ref, typeName))
	case t.format != string(storageFormatForKind(want.kind)):
		p.recordError(want.keyPosition("type").preconditionf("%s: type %s is for format %s; use a type with format %s", s.ref, t.name, t.format, storageFormatForKind(want.kind)))
	case want.protocol != "" && want.protocol != have.protocol:
		p.recordError(want.keyPosition("protocol").preconditionf("%s: has protocol %s, which cannot change; declare a %s with another name, and copy the data", s.ref, have.protocol, want.kind))
	case want.network != "" && want.network != have.network:
		p.recordError(want.keyPosition("network").preconditionf("%s: is not in share network %s, and cannot change its network; declare a share with another name, and copy the data", s.ref, want.network))
	case want.network != "" && have.live == nil && p.networks[want.network] == nil:
		p.recordError(want.keyPosition("network").preconditionf("%s: share network %s is not declared; declare it under share_networks", s.ref, want.network))
	case want.kind == cairn.KindVolume && want.size != 0 && want.size < have.size:
		p.recordError(want.keyPosition("size").Wrap(fmt.Errorf("%s: has %s, and shrinking a volume destroys its data; write size: %[2]s, or declare a new volume: %w",
			s.ref, formatExactSize(have.size), cairn.ErrDataLoss)))
	case want.replicas != 0 && want.replicas < next.replicas:
		p.recordError(want.keyPosition("replicas").preconditionf("%s: has %d replicas, and apply does not choose which to remove; use cairn replica remove, or write replicas: %[2]d", s.ref, have.replicas))
	case want.replicas > 1 && t.specs["replication_type"] == "":
		p.recordError(want.keyPosition("replicas").preconditionf("%s: type %s has no replication_type, so it allows one replica; use a type that has it", s.ref, t.name))
	case want.backups.when != "" && p.have.hidesBackups:
		p.recordError(want.keyPosition("backups").Wrap(fmt.Errorf("%s: only an operator can read and set backup schedules; remove the key to leave the schedule as it is: %w", s.ref, cairn.ErrDenied)))
	case want.snapshots.when != "" && want.snapshots != have.snapshots:
		s.requireSnapshotSupport(want.keyPosition("snapshots"), t)
	}
}

// valueIfChanged returns the declared value (want) if it is set and differs from the current value
// (have). Otherwise it returns nil.
func valueIfChanged[T comparable](want, have *T) *T {
	if want == nil || *want == *have {
		return nil
	}
	return want
}

// labelChanges lists the changes to an object's description and metadata.
type labelChanges struct {
	description *string
	set         map[string]string
	remove      []string
	texts       []string // diff text for the changed description and the metadata keys to set
}

func (s *objectPlanner) compareLabels(want, have labels) labelChanges {
	c := labelChanges{description: valueIfChanged(want.description, have.description), set: map[string]string{}}
	if c.description != nil {
		c.texts = append(c.texts, fmt.Sprintf("description %q -> %q", *have.description, *want.description))
	}
	for _, key := range slices.Sorted(maps.Keys(want.metadata)) {
		if old, ok := have.metadata[key]; !ok || old != want.metadata[key] {
			c.set[key] = want.metadata[key]
			c.texts = append(c.texts, fmt.Sprintf("metadata %s=%q", key, want.metadata[key]))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(have.metadata)) {
		if _, ok := want.metadata[key]; !ok && s.shouldPrune() {
			c.remove = append(c.remove, key)
		}
	}
	return c
}

func (s *objectPlanner) planShareSettings(want, have *share) {
	c := s.compareLabels(want.labels, have.labels)
	update := &pb.UpdateShareRequest{
		Share: s.target, Project: s.project, Description: c.description, SetMetadata: c.set,
		Protected: valueIfChanged(want.protected, have.protected), Bootable: valueIfChanged(want.bootable, have.bootable),
	}
	if update.Protected != nil {
		c.texts = append(c.texts, fmt.Sprintf("protected %t", *want.protected))
	}
	if update.Bootable != nil {
		c.texts = append(c.texts, fmt.Sprintf("bootable %t", *want.bootable))
	}
	if want.durability != "" && want.durability != cmp.Or(have.durability, string(cairn.DurableAlways)) {
		update.Durability, c.texts = want.durability, append(c.texts, "durability "+want.durability)
	}
	if want.warnAt != nil && (have.warnAt == nil || *have.warnAt != *want.warnAt) {
		update.WarnAtPercent, c.texts = want.warnAt, append(c.texts, fmt.Sprintf("warn_at %d", *want.warnAt))
	}
	if len(c.texts) > 0 {
		s.addChange(want.Position, stageSettings, Update, update, "%s", strings.Join(c.texts, ", "))
	}
	if len(c.remove) > 0 {
		s.addChange(want.keyPosition("metadata"), stagePrune, Delete, &pb.UpdateShareRequest{Share: s.target, Project: s.project, RemoveMetadata: c.remove},
			"metadata %s", strings.Join(c.remove, ", "))
	}
	if valueIfChanged(want.address, have.address) != nil {
		s.addChange(want.keyPosition("service_address"), stageSettings, Update, &pb.SetServiceAddressRequest{Share: s.target, Project: s.project, ServiceAddress: *want.address},
			"service_address %s -> %s", cmp.Or(*have.address, "none"), cmp.Or(*want.address, "none"))
	}
	for n := have.replicas; n < want.replicas; n++ {
		s.addChange(want.keyPosition("replicas"), stageSettings, Create, &pb.AddReplicaRequest{Share: s.target, Project: s.project}, "replica %d", n+1)
	}
}

// planAccessRules changes access rules one by one, so that it never overwrites a rule that was
// added concurrently. pending is projectPlanner.pending.
func (s *objectPlanner) planAccessRules(want, have *share, pending map[string]bool) {
	target := &pb.AccessTarget{Share: s.target, Project: s.project}
	current, declared := indexBy(have.rules, rule.clientKey), indexBy(want.rules, rule.clientKey)
	deny := func(r rule, stage Stage) {
		s.addChange(want.keyPosition("rules"), stage, Delete, &pb.DenyAccessRequest{Target: target, Kind: r.kind, Who: r.who}, "rule %s %s", r.clientKey(), r.level)
	}
	mayBeRejected := pending["share-network/"+have.network] || pending[pendingFileServer]
	for _, old := range have.rules {
		if _, isDeclared := declared[old.clientKey()]; isDeclared || !s.shouldPrune() {
			continue
		}
		// A share cannot have domain rules beside others, so the old kind must be removed first.
		if slices.ContainsFunc(want.rules, func(r rule) bool { return r.isDomain() != old.isDomain() }) {
			deny(old, stageSettings)
			mayBeRejected = true
		} else {
			deny(old, stagePrune)
		}
	}
	for _, r := range want.rules {
		request := &pb.AllowAccessRequest{Target: target, Kind: r.kind, Who: r.who, Level: r.level}
		switch old, exists := current[r.clientKey()]; {
		case !exists:
			s.addChange(r.Position, stageSettings, Create, request, "rule %s %s", r.clientKey(), r.level)
		case old.level != r.level:
			s.addChange(r.Position, stageSettings, Update, request, "rule %s %s -> %s", r.clientKey(), old.level, r.level)
		default:
			continue
		}
		if c := s.lastChange(); mayBeRejected {
			c.dependsOn = append(c.dependsOn, cairn.ErrPrecondition)
		}
		if c := s.lastChange(); r.kind == string(cairn.AccessGroup) && pending["user-group/"+r.who] {
			c.dependsOn = append(c.dependsOn, cairn.ErrNotFound)
		}
	}
}

func (r rule) isDomain() bool { return r.kind == string(cairn.AccessDomain) }
