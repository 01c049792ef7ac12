package server

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRestoredShareOnVolumeKeepsItsSize(t *testing.T) {
	for name, test := range map[string]struct {
		oldType                      string
		size, files, requested, want int64 // in MiB
		isWarned                     bool
	}{
		"small":             {cairn.LocalShareType, 300, 201, 0, 300, false},
		"nearly full":       {cairn.LocalShareType, 4096, 3900, 0, 4096, false},
		"filled holes":      {cairn.LocalShareType, 300, 700, 0, 928, true},
		"other file system": {cairn.DefaultType, 300, 210, 0, 368, true},
		"requested size":    {cairn.LocalShareType, 300, 201, 500, 500, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 1)
			c.serveNFS("n1", "volume")
			for _, isDryRun := range []bool{true, false} {
				got, err := c.adminClient().Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{
					Name: "docs", Repository: "offsite", Id: "b1", NoWait: true, Type: cairn.LocalShareType, Size: test.requested << 20, Mutation: &pb.Mutation{DryRun: isDryRun},
					Backup: &pb.Backup{Id: "b1", Share: "docs", Protocol: "nfs", Type: test.oldType, Size: test.size << 20, Bytes: test.files << 20},
				})
				notes := strings.Join(got.GetNotes(), "\n")
				if err != nil || got.GetShare().GetSize() != test.want<<20 || strings.Contains(notes, "instead of") != test.isWarned {
					t.Errorf("dry run %t: %d MiB, %q, %v", isDryRun, got.GetShare().GetSize()>>20, notes, err)
				}
			}
		})
	}
}
