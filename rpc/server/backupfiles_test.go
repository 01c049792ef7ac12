package server

import (
	"context"
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// stuckBackupFiles has files whose downloads never get beyond their first part.
type stuckBackupFiles struct{ listedBackups }

func (stuckBackupFiles) ListFiles(context.Context, string, string, string, func(*pb.SnapshotFile)) error {
	return nil
}

func (stuckBackupFiles) ReadFile(ctx context.Context, _, _, _ string, send func(*pb.ReadBackupFileResponse) error) error {
	err := send(&pb.ReadBackupFileResponse{})
	<-ctx.Done()
	return errors.Join(err, ctx.Err())
}

func newClusterWithBackupFiles(t *testing.T) *testCluster {
	c := newTestCluster(t, 1)
	cfg := &c.nodeByName("n1").server.cfg
	cfg.MemberRepository, cfg.Backups = "open", stuckBackupFiles{listedBackups{all: []*pb.Backup{{Id: "own", Project: "web"}, {Id: "other", Project: "api"}}}}
	return c
}

func startBackupDownload(ctx context.Context, api pb.BackupServiceClient, repository, id string) error {
	stream, err := api.ReadBackupFile(ctx, &pb.ReadBackupFileRequest{Repository: repository, Id: id})
	if err == nil {
		_, err = stream.Recv()
	}
	return err
}

func TestBackupFilesNeedRightsOfRestore(t *testing.T) {
	for name, test := range map[string]struct {
		role           cairn.UserRole
		repository, id string
		want           error
	}{
		"own backup":        {cairn.UserMember, "open", "own", nil},
		"another project":   {cairn.UserMember, "open", "other", cairn.ErrNotFound},
		"alias of restic":   {cairn.UserMember, "open", "latest", cairn.ErrNotFound},
		"closed repository": {cairn.UserMember, "offsite", "own", cairn.ErrDenied},
		"reader":            {cairn.UserReader, "open", "own", cairn.ErrDenied},
	} {
		t.Run(name, func(t *testing.T) {
			api := newClusterWithBackupFiles(t).newUserClient("ann", test.role, "web", "n1").Backups()
			if _, err := api.ListBackupFiles(t.Context(), &pb.ListBackupFilesRequest{Repository: test.repository, Id: test.id}); !errors.Is(err, test.want) {
				t.Errorf("list: %v, want %v", err, test.want)
			}
			if err := startBackupDownload(t.Context(), api, test.repository, test.id); !errors.Is(err, test.want) {
				t.Errorf("download: %v, want %v", err, test.want)
			}
		})
	}
}

func TestBackupReadsAreLimited(t *testing.T) {
	c := newClusterWithBackupFiles(t)
	member := func(name string) pb.BackupServiceClient {
		return c.newUserClient(name, cairn.UserMember, "web", "n1").Backups()
	}
	for i, user := range []struct {
		api     pb.BackupServiceClient
		allowed int
	}{{member("ann"), 4}, {member("bob"), 4}, {member("eve"), 0}, {c.adminClient().Backups(), 4}} {
		for range user.allowed {
			if err := startBackupDownload(t.Context(), user.api, "open", "own"); err != nil {
				t.Fatalf("user %d: %v", i, err)
			}
		}
		if err := startBackupDownload(t.Context(), user.api, "open", "own"); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("user %d, beyond the limit: %v", i, err)
		}
	}
}
