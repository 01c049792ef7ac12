package fsm

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// newMachineWithProjectMember returns a machine with the project "web". The project has the member
// user "mia", and the available share "s1" in group "g1".
func newMachineWithProjectMember(t *testing.T) *Machine {
	t.Helper()
	m := New()
	mustApply(t, m, &InitCluster{Cluster: cairn.Cluster{ID: "c1", Name: "lab"}, Admin: cairn.User{Name: "alice", Role: cairn.UserAdmin}})
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "n1:1", CommandVersion: CurrentVersion}})
	mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{newBigPool("n1", "fast")}})
	mustApply(t, m, &CreateUser{cairn.User{Name: "mia", Role: cairn.UserMember, Project: "web"}})
	createAvailableShare(t, m, newCreateShareCommand("s1", 1<<30))
	mustApply(t, m, &CreateGroup{Group: cairn.Group{ID: "g1", Project: "web", Name: "g1"}, Members: []cairn.ShareID{"s1"}})
	return m
}

func createAvailableShare(t *testing.T, m *Machine, c *CreateShare) {
	t.Helper()
	mustApply(t, m, c)
	mustApply(t, m, &ReportReplica{Node: "n1", Replica: c.Replicas[0].ID, Generation: 1, Epoch: 1, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: c.Share.Size}})
}

func newQuotaLimit(n int64) *cairn.OwnLimit {
	limit := cairn.MakeOwnLimit(n)
	return &limit
}

func newIPRule(n int) cairn.AccessRule {
	return cairn.AccessRule{ID: cairn.RuleID(fmt.Sprint("a", n)), Share: "s1", Kind: cairn.AccessIP, Who: fmt.Sprintf("10.0.%d.%d", n/256, n%256), Level: cairn.AccessRW}
}

func TestProjectMembersCannotExceedRecordLimits(t *testing.T) {
	member, admin, node := Meta{At: 2, Actor: "user/mia"}, Meta{At: 2, Actor: "user/alice"}, Meta{At: 2, Actor: "node/n1"}
	text, hourly := "longer", cairn.Schedule{When: "1h", Keep: "3"}
	snapshot := cairn.Snapshot{ID: "p1", Share: "s1", Name: "p1"}
	together, members := cairn.GroupSnapshot{ID: "gs1", Group: "g1", Name: "gs1"}, []MemberSnapshot{{"s1", "p1"}}
	offer := cairn.Offer{Secret: cairn.HashSecret([]byte{1}, "key"), Until: 9}
	for _, test := range []struct {
		name     string
		by       Meta
		command  Command
		isRecord bool
	}{
		{"share", member, newCreateShareCommand("s2", 1<<30), true},
		{"snapshot", member, &CreateSnapshot{snapshot}, true},
		{"scheduled snapshot", node, &CutScheduled{Node: "n1", Snapshot: snapshot}, true},
		{"rule", member, &AllowAccess{Rule: newIPRule(1)}, true},
		{"set of rules", member, &SetAccess{Share: "s1", Rules: []cairn.AccessRule{newIPRule(1)}}, true},
		{"group", member, &CreateGroup{Group: cairn.Group{ID: "g2", Project: "web", Name: "g2"}}, true},
		{"group snapshot", member, &CreateGroupSnapshot{together, members}, true},
		{"scheduled group snapshot", node, &CutScheduledGroup{Node: "n1", Snapshot: together, Members: members}, true},
		{"transfer", member, &AcceptShare{ID: "theirs", Hash: offer.Secret.Hash, Project: "web"}, true},
		{"unplaced share", member, &RecordUnplacedShare{UnplacedShare{ID: "u1", Project: "web", Format: cairn.FormatFiles, Type: cairn.DefaultType}}, true},
		{"document", member, &PutDocument{cairn.Document{Kind: "note", ID: "d1", Project: "web"}}, true},
		{"annotation", member, &Annotate{ID: "g1", Set: map[string]string{"k": "v"}}, false},
		{"display name", member, &UpdateShare{ID: "s1", DisplayName: &text}, false},
		{"description", member, &UpdateShare{ID: "s1", Description: &text}, false},
		{"metadata", member, &UpdateShare{ID: "s1", SetMetadata: map[string]string{"k": "v"}}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			m, theirs := newMachineWithProjectMember(t), newCreateShareCommand("theirs", 1<<30)
			theirs.Share.Project = "api"
			createAvailableShare(t, m, theirs)
			mustApply(t, m, &OfferShare{ID: "theirs", Offer: offer})
			mustApply(t, m, &SetSchedule{Share: "s1", Schedule: hourly})
			mustApply(t, m, &SetSchedule{Group: "g1", Schedule: hourly})
			has := m.View().Footprint("web")

			mustApply(t, m, &ChangeQuota{Project: "web", Records: newQuotaLimit(has.Records)})
			if err := m.DryRun(test.by, test.command).Err; errors.Is(err, cairn.ErrQuota) != test.isRecord {
				t.Errorf("at the limit of records: %v", err)
			}
			mustApply(t, m, &ChangeQuota{Project: "web", Records: new(cairn.OwnLimit), MetadataBytes: newQuotaLimit(has.MetadataBytes)})
			err := tryApply(t, m, test.by, test.command).Err
			if _, args := cairn.CauseOf(err); !errors.Is(err, cairn.ErrQuota) || args["limit"] != "metadata" {
				t.Errorf("at the limit of metadata: %v", err)
			}
			if err := m.DryRun(admin, test.command).Err; err != nil && test.by == member {
				t.Errorf("an administrator: %v", err)
			}
			mustApply(t, m, &ChangeQuota{Project: "web", MetadataBytes: newQuotaLimit(cairn.Unlimited)})
			if err := tryApply(t, m, test.by, test.command).Err; err != nil {
				t.Errorf("without the limit: %v", err)
			}
			checkMachineInvariants(t, m)
		})
	}
}

func TestMetadataIsLimitedWithoutAQuota(t *testing.T) {
	t.Parallel()
	m, metadata := newMachineWithProjectMember(t), map[string]string{}
	for i := range maxMetadata {
		metadata[fmt.Sprintf("%0*d", maxMetadataKey, i)] = strings.Repeat("v", maxMetadataValue)
	}
	for i := range 400 {
		name := fmt.Sprint("big", i)
		err := tryApply(t, m, Meta{Actor: "user/mia"}, &CreateGroup{Group: cairn.Group{ID: cairn.GroupID(name), Project: "web", Name: name, Metadata: metadata}}).Err
		if err != nil {
			if !errors.Is(err, cairn.ErrQuota) || i != 205 {
				t.Errorf("group %d: %v", i, err)
			}
			return
		}
	}
	t.Error("no group was rejected")
}

// TestRecycledSharesCountAgainstRecordLimit checks that a member can always delete a share, but
// that a recycled share still counts as a record.
func TestRecycledSharesCountAgainstRecordLimit(t *testing.T) {
	m, member := newMachineWithProjectMember(t), Meta{At: 2, Actor: "user/mia"}
	createAvailableShare(t, m, newCreateShareCommand("s2", 1<<30))
	before := m.View().Footprint("web")
	mustApply(t, m, &ChangeQuota{Project: "web", Records: newQuotaLimit(0), MetadataBytes: newQuotaLimit(0)})
	if err := tryApply(t, m, member, &DeleteShare{ID: "s2", Recycle: true}).Err; err != nil {
		t.Fatal(err)
	}
	if v := m.View(); v.Share("s2").Bin.At == 0 || v.Footprint("web") != before {
		t.Errorf("recycle bin %+v, footprint %+v, want %+v", v.Share("s2").Bin, v.Footprint("web"), before)
	}
}

func TestSchedulesOfProjectsWithoutMembersAreNotLimited(t *testing.T) {
	m := newMachineWithProjectMember(t)
	mustApply(t, m, &DeleteUser{Name: "mia"})
	mustApply(t, m, &ChangeQuota{Project: "web", Records: newQuotaLimit(0)})
	mustApply(t, m, &SetSchedule{Share: "s1", Schedule: cairn.Schedule{When: "1h", Keep: "3"}})
	mustApply(t, m, &CutScheduled{Node: "n1", Snapshot: cairn.Snapshot{ID: "p1", Share: "s1", Name: "p1"}})
}

func TestRulesPerShareAreLimited(t *testing.T) {
	m, member, set := newMachineWithProjectMember(t), Meta{Actor: "user/mia"}, &SetAccess{Share: "s1"}
	for n := range maxRulesPerShare {
		set.Rules = append(set.Rules, newIPRule(n))
	}
	if err := tryApply(t, m, member, set).Err; err != nil {
		t.Fatal(err)
	}
	one := newIPRule(maxRulesPerShare)
	for _, c := range []Command{&AllowAccess{Rule: one}, &SetAccess{Share: "s1", Rules: []cairn.AccessRule{one}}} {
		if err := tryApply(t, m, member, c).Err; !errors.Is(err, cairn.ErrQuota) {
			t.Errorf("%T: %v", c, err)
		}
	}
	mustApply(t, m, &AllowAccess{Rule: one})
	if err := tryApply(t, m, member, &SetAccess{Share: "s1"}).Err; err != nil {
		t.Errorf("remove all: %v", err)
	}
}
