package server

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRestoreFindsBuiltInTypeThatLostItsName(t *testing.T) {
	const renamed = "local-builtin"
	for name, test := range map[string]struct {
		history                   string
		recorded, requested, want string
		isWarned                  bool
	}{
		"own type after the backup":     {"use backup own", "local", "", renamed, false},
		"own type on request":           {"use backup own", "local", "local", "local", false},
		"own type before the backup":    {"use own backup", "local", "", "local", true},
		"renamed before the backup":     {"use own backup", renamed, "", renamed, false},
		"new cluster":                   {"backup", renamed, "", "local", false},
		"new cluster with its own type": {"backup own", "local", "", "local", true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 1)
			c.serveVolumes("dir")
			backup := &pb.Backup{Id: "b1", Share: "volume/db", Size: gib, Type: test.recorded}
			var newest int64
			for step := range strings.FieldsSeq(test.history) {
				switch step {
				case "use":
					if _, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Type: "local"}); err != nil {
						t.Fatal(err)
					}
					newest = c.machine.View().Type("local").CreatedAt
				case "own":
					c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "local", Format: cairn.FormatBlock}})
					newest = c.machine.View().Type("local").CreatedAt + int64(time.Hour)
				case "backup":
					backup.CreatedAt = time.Unix(0, newest).UTC().Format(time.RFC3339)
				}
			}
			got, err := c.adminClient().Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{
				Name: "restored", Type: test.requested, Repository: "offsite", Id: "b1", NoWait: true, Backup: backup,
			})
			if err != nil || got.GetShare().GetType() != test.want || strings.Contains(strings.Join(got.GetNotes(), ""), "no checksums") != test.isWarned {
				t.Errorf("got type %q with notes %q, %v", got.GetShare().GetType(), got.GetNotes(), err)
			}
		})
	}
}

func TestRestoreInNewClusterFindsRenamedPairTypes(t *testing.T) {
	for name, share := range map[string]string{cairn.PairType: "volume/db", cairn.PairShareType: "team"} {
		t.Run(name, func(t *testing.T) {
			c := newPairCluster(t)
			backup := &pb.Backup{Id: "b1", Share: share, Size: gib, Type: name + "-builtin", CreatedAt: "2026-01-01T00:00:00Z"}
			got, err := c.adminClient().Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{Name: "restored", Repository: "offsite", Id: "b1", NoWait: true, Backup: backup})
			if err != nil || got.GetShare().GetType() != name {
				t.Errorf("got type %q, %v", got.GetShare().GetType(), err)
			}
		})
	}
}
