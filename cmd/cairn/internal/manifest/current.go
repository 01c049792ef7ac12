package manifest

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// failoverNewest is the API's name for a group's default failover policy, in which each member
// continues from its own newest replicated data.
const failoverNewest = "newest"

// Listing holds the API's list responses for one or more projects.
type Listing struct {
	Types            []*pb.ShareType
	Pools            []*pb.Pool
	Settings         []*pb.Setting
	Projects         []*pb.Project
	Quotas           []*pb.Quota
	Shares           []*pb.Share
	Rules            map[string][]*pb.AccessRule // access rules by share ID
	Groups           []*pb.Group
	Schedules        []*pb.Schedule
	Backups          []*pb.BackupPlan
	Ranges           []*pb.SegmentRange
	AddressRanges    []*pb.AddressRange
	Networks         []*pb.ShareNetwork
	SecurityServices []*pb.SecurityService
	UserGroups       []*pb.UserGroup
	// HidesBackups is set if the caller may not list backup schedules.
	HidesBackups bool
}

// FromListing converts a listing to a manifest of the cluster's current state. It omits objects
// that are being deleted.
func FromListing(l Listing) *Manifest {
	m := &Manifest{}
	snapshots, backups := map[[2]string]scheduleSpec{}, map[[2]string]scheduleSpec{}
	for _, s := range l.Schedules {
		snapshots[[2]string{s.GetProject(), s.GetTarget()}] = scheduleSpec{when: s.GetWhen(), keep: s.GetKeep(), lock: time.Duration(s.GetLockSeconds()) * time.Second}
	}
	for _, b := range l.Backups {
		if b.GetInheritedFrom() != "" {
			continue
		}
		backups[[2]string{b.GetProject(), addDefaultKindPrefix(b.GetShare())}] = scheduleSpec{when: b.GetWhen(), keep: b.GetKeep(), repository: b.GetRepository()}
	}
	for _, t := range l.Types {
		m.types = append(m.types, &shareType{
			name: t.GetName(), format: t.GetFormat(), description: new(t.GetDescription()), specs: normalizeExtraSpecs(t.GetSpecs()),
			snapshots: snapshots[[2]string{"", "type/" + t.GetName()}], private: new(t.GetPrivate()), projects: t.GetProjects(), defaultFor: t.GetDefaultFor(), live: t,
			backups: backupScheduleFromPB(t.GetBackupSchedule()),
		})
	}
	for _, live := range l.Projects {
		p := m.getOrAddProject(live.GetName())
		p.exists, p.backups = true, backupScheduleFromPB(live.GetBackupSchedule())
	}
	for _, q := range l.Quotas {
		m.getOrAddProject(q.GetProject()).quota.limits = nonDefaultQuotaLimits(q)
	}
	for _, live := range l.Shares {
		s := shareFromPB(live, l.Rules[live.GetId()])
		// Skip shares that are being deleted. Also skip block-format shares with a file protocol:
		// only Cairn's first release could create them.
		if live.GetStatus() == string(cairn.StatusDeleting) || live.GetFormat() != string(storageFormatForKind(s.kind)) {
			continue
		}
		p, key := m.getOrAddProject(live.GetProject()), [2]string{live.GetProject(), s.ref()}
		s.snapshots, s.backups = snapshots[key], backups[key]
		p.shares = append(p.shares, s)
	}
	for _, live := range l.Groups {
		g := &group{id: live.GetId(), name: live.GetName(), failover: live.GetFailover(), labels: labels{new(live.GetDescription()), live.GetMetadata()}}
		for _, one := range live.GetMembers() {
			g.members = append(g.members, member{ref: one.GetName()})
		}
		slices.SortFunc(g.members, func(a, b member) int { return cmp.Compare(a.ref, b.ref) })
		p := m.getOrAddProject(live.GetProject())
		g.snapshots, p.groups = snapshots[[2]string{p.name, g.ref()}], append(p.groups, g)
	}
	for _, live := range l.UserGroups {
		p := m.getOrAddProject(live.GetProject())
		p.userGroups = append(p.userGroups, &userGroup{name: live.GetName(), users: live.GetUsers()})
	}
	m.addNetworksFromListing(l)
	m.addClusterFromListing(l)
	for _, p := range m.projects {
		p.hidesBackups = l.HidesBackups
	}
	slices.SortFunc(m.projects, func(a, b *project) int { return cmp.Compare(a.name, b.name) })
	return m
}

// addDefaultKindPrefix prefixes "share/" to a name that has no kind.
func addDefaultKindPrefix(name string) string {
	if strings.Contains(name, "/") {
		return name
	}
	return string(cairn.KindShare) + "/" + name
}

func shareFromPB(live *pb.Share, rules []*pb.AccessRule) *share {
	s := &share{
		live: live, kind: cairn.KindShare, name: live.GetName(), typeName: live.GetType(), protocol: live.GetProtocol(), size: live.GetSize(), network: live.GetNetwork(),
		replicas: len(live.GetReplicas()), labels: labels{new(live.GetDescription()), live.GetMetadata()},
		address: new(live.GetServiceAddress()), protected: new(live.GetProtected()), bootable: new(live.GetBootable()),
		durability: live.GetDurability(), warnAt: live.WarnAtPercent,
	}
	if cairn.Protocol(s.protocol).Traits().Format == cairn.FormatBlock {
		s.kind = cairn.KindVolume
	}
	if desired := live.GetDesiredReplicas(); desired > 0 { // Earlier releases report none.
		s.replicas = int(desired)
	} else if isRunning(live.GetMove()) { // The source and target of a move count as one replica.
		s.replicas = max(1, s.replicas-1)
	}
	for _, r := range rules {
		if !cairn.RuleState(r.GetState()).Denied() {
			s.rules = append(s.rules, rule{kind: r.GetKind(), who: r.GetWho(), level: cmp.Or(r.GetRole(), r.GetLevel())})
		}
	}
	return s
}

func isRunning(t *pb.Task) bool { return t.GetState() == string(cairn.TaskRunning) }

// nonDefaultQuotaLimits returns the limits that differ from those of a project without a quota.
func nonDefaultQuotaLimits(q *pb.Quota) map[string]int64 {
	all, volumes := q.GetLimits(), cmp.Or(q.GetVolumeLimits(), &pb.VolumeLimits{})
	set := &pb.SetQuotaRequest{
		Shares: new(all.GetShares()), Bytes: new(all.GetBytes()), Snapshots: new(all.GetSnapshots()), SnapshotBytes: new(all.GetSnapshotBytes()),
		Volumes: volumes.Volumes, VolumeBytes: volumes.Bytes, VolumeSnapshots: volumes.Snapshots, VolumeSnapshotBytes: volumes.SnapshotBytes,
	}
	if f := q.GetFootprintLimits(); f != nil {
		set.Records, set.MetadataBytes = new(f.GetRecords()), new(f.GetMetadataBytes())
	}
	found := map[string]int64{}
	for _, l := range quotaLimits() {
		if n := *l.field(set); n != nil && l.unsetIfDefault(*n) != l.valueWithoutQuota() {
			found[l.key] = *n
		}
	}
	return found
}

// normalizeExtraSpecs converts extra specs to the server's canonical form, and removes those that
// have their default value.
func normalizeExtraSpecs(specs map[string]string) map[string]string {
	normal := maps.Clone(specs)
	for key, value := range specs {
		switch key {
		case "snapshot_support", "create_share_from_snapshot_support", "revert_to_snapshot_support", "mount_snapshot_support":
			if on, err := strconv.ParseBool(strings.ToLower(strings.TrimPrefix(value, "<is> "))); on {
				normal[key] = "true"
			} else if err == nil {
				delete(normal, key)
			}
		case "max_rpo", "rebuild_after":
			if length, err := cairn.ParseDuration(value); err == nil {
				normal[key] = length.String()
			}
		case "driver", "replication_type", "failover":
			if value == "" {
				delete(normal, key)
			}
		case "multiattach":
			normal[key] = strings.Replace(value, "<is> True", "true", 1)
		}
	}
	return cairn.WithWritableDefaults(normal)
}
