package server

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newClusterWithSectorTypes has the type and the volume "large", with 4096-byte sectors.
func newClusterWithSectorTypes(t *testing.T, version uint32) (_ *testCluster, volume string) {
	c := newTestClusterAtVersion(t, 1, version)
	c.serveVolumes("dir")
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "large", Format: cairn.FormatBlock, Specs: map[string]string{cairn.SpecSectorSize: "4096"}}})
	created, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "large", Size: gib, Type: "large"})
	if err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	return c, created.GetShare().GetId()
}

func TestNewVolumeGetsSectorSizeOfItsData(t *testing.T) {
	const before = fsm.DataSectorSizeVersion - 1
	for name, test := range map[string]struct {
		version    uint32
		kind       string
		data, want int64
		err        error
	}{
		"large data":                {fsm.CurrentVersion, cairn.VolumeType, 4096, 4096, nil},
		"unknown data":              {fsm.CurrentVersion, "large", 0, 4096, nil},
		"contradicting type":        {fsm.CurrentVersion, "large", 512, 0, cairn.ErrInvalid},
		"impossible size":           {fsm.CurrentVersion, cairn.VolumeType, 520, 0, cairn.ErrInvalid},
		"large data during upgrade": {before, cairn.VolumeType, 4096, 0, cairn.ErrUpgrade},
		"large type during upgrade": {before, "large", 4096, 4096, nil},
		"small data during upgrade": {before, cairn.VolumeType, 512, 512, nil},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := newClusterWithSectorTypes(t, test.version)
			check := func(what string, volume *pb.Share, err error) {
				if !errors.Is(err, test.err) {
					t.Errorf("%s: %v, want %v", what, err, test.err)
				} else if row := c.machine.View().Share(cairn.ShareID(volume.GetId())); err == nil && row.SectorSize != test.want {
					t.Errorf("%s: has sectors of %d bytes, want %d", what, row.SectorSize, test.want)
				}
			}
			imported, err := c.adminClient().Volumes().ImportVolume(t.Context(), &pb.ImportVolumeRequest{Name: "imported", Size: gib, Type: test.kind, SectorSize: test.data})
			check("import", imported.GetVolume(), err)
			restored, err := c.adminClient().Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{
				Name: "restored", Type: test.kind, Repository: "offsite", Id: "b1", NoWait: true, Backup: &pb.Backup{Id: "b1", Share: "volume/db", Size: gib, SectorSize: test.data},
			})
			check("restore", restored.GetShare(), err)
		})
	}
}

func TestRestoreIntoVolumeNeedsSameSectorSize(t *testing.T) {
	c, large := newClusterWithSectorTypes(t, fsm.CurrentVersion)
	api, small := c.adminClient(), "small"+cairn.RestoreSuffix
	if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: small, Size: gib, Format: "block"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	c.nodeByName("n1").server.cfg.Backups = listedBackups{all: []*pb.Backup{
		{Id: "512", Share: "volume/db", Size: gib, SectorSize: 512}, {Id: "4096", Share: "volume/db", Size: gib, SectorSize: 4096},
		{Id: "unrecorded", Share: "volume/large", Size: gib, ShareId: large}, {Id: "unknown", Share: "volume/db", Size: gib},
	}}
	for id, want := range map[string]error{"512": nil, "4096": cairn.ErrInvalid, "unrecorded": cairn.ErrInvalid, "unknown": nil} {
		for _, request := range []*pb.RestoreBackupRequest{{Overwrite: "volume/" + small}, {Share: "volume/" + small}} {
			request.Repository, request.Id, request.Mutation = "offsite", id, &pb.Mutation{DryRun: true}
			if _, err := api.Backups().RestoreBackup(t.Context(), request); !errors.Is(err, want) {
				t.Errorf("%v: %v, want %v", request, err, want)
			}
		}
	}
}
