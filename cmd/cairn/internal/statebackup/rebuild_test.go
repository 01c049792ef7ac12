package statebackup

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/fsm"
)

func TestRebuildHidesNoDoubtfulChoice(t *testing.T) {
	f, now := &fixture{Machine: fsm.New()}, time.Now()
	share := cairn.Share{ID: "s", Project: cairn.DefaultProject, Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20}
	for _, c := range []fsm.Command{
		&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c-1", Name: "lab"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
		&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{{
			ID: "n1/data", Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapRevert, cairn.CapSnapshot},
		}}},
		&fsm.CreateShare{Share: share, Replicas: []fsm.Placement{{ID: "r", Pool: "n1/data"}}},
		&fsm.ReportReplica{Node: "n1", Replica: "r", Generation: 1, Epoch: 1, Have: cairn.ReplicaHave{
			Presence: cairn.Present, Size: share.Size, InSync: true, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
		}},
		&fsm.UpdateRepository{Node: "n1", State: cairn.RepositoryState{Name: "offsite", ID: "r"}, Remember: []cairn.KnownBackup{
			{ID: "today", At: now.UnixNano(), Share: "docs", Project: share.Project},
		}},
	} {
		if result, _ := f.Apply(t.Context(), fsm.Meta{At: 1}, c); result.Err != nil {
			t.Fatal(result.Err)
		}
	}
	old, today, future := backup.Backup{ID: "old", At: now.Add(-time.Hour), Of: share}, backup.Backup{ID: "today", At: now, Of: share}, backup.Backup{ID: "ahead", At: now.AddDate(1, 0, 0), Of: share}
	for name, test := range map[string]struct {
		backups       []backup.Backup
		want, warning string
	}{
		"the newest":          {[]backup.Backup{old, today}, "today", ""},
		"a clock was ahead":   {[]backup.Backup{old, today, future}, "today", "its backup ahead"},
		"in another order":    {[]backup.Backup{future, today}, "today", "its backup ahead"},
		"only a future one":   {[]backup.Backup{future}, "ahead", "that date is in the future"},
		"an empty one":        {[]backup.Backup{{ID: "today", At: now, Of: share, IsEmpty: true}}, "today", "THAT BACKUP IS EMPTY"},
		"the newest has gone": {[]backup.Backup{old}, "old", "its newer backup today"},
	} {
		refills, lines := PlanRefills(f.View(), now, map[string][]backup.Backup{"offsite": test.backups})
		_, warning, _ := strings.Cut(strings.Join(lines, "\n"), "WARNING: ")
		if isWithheld := test.warning != ""; len(refills) != 1 || (refills[0].Backup == "") != isWithheld || !isWithheld && refills[0].Backup != test.want {
			t.Errorf("%s: got %+v", name, refills)
		}
		if !strings.Contains(lines[0], "backup "+test.want+" of") || !strings.HasPrefix(warning, test.warning) || test.warning == "" && warning != "" {
			t.Errorf("%s: got %+v, %q", name, refills, lines)
		}
	}
}
