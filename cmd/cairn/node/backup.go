package node

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/server"
)

// BackupConfig configures a restic repository.
type BackupConfig struct {
	Repository   string `toml:"repository"`
	PasswordFile string `toml:"password_file"`
	Members      bool   `toml:"members"`
}

// memberRepository returns the name of the repository that is open to members, or "".
func (c *Config) memberRepository() (found string, _ error) {
	for name, repository := range c.Backups {
		if !repository.Members {
			continue
		}
		if found != "" {
			return "", fmt.Errorf("backup: members: is true for several repositories, but only one can be open to members: %w", cairn.ErrInvalid)
		}
		found = name
	}
	return found, nil
}

func (c *BackupConfig) validate(name string) error {
	remote := strings.HasPrefix(c.Repository, "sftp:") || strings.HasPrefix(c.Repository, "s3:")
	withPassword := regexp.MustCompile(`^(sftp|s3):(https?:)?(//)?[^/@:]*:[^/@][^@]*@`)
	switch { // Errors are logged, so they must not quote a value that may contain a password.
	case withPassword.MatchString(c.Repository):
		// Reject a password in the URL: it would be visible in restic's command line.
		return fmt.Errorf("backup.%s: repository: has a password in it, which other users of this machine could see; give the server the SSH key or AWS_SECRET_ACCESS_KEY instead: %w", name, cairn.ErrInvalid)
	case strings.HasPrefix(c.Repository, "rest:"):
		return fmt.Errorf("backup.%s: repository: a REST server can only be set for the whole cluster; remove the section, and use cairn repository add: %w", name, cairn.ErrInvalid)
	case !remote && !filepath.IsAbs(c.Repository):
		return fmt.Errorf("backup.%s: repository: want an absolute path, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET: %w", name, cairn.ErrInvalid)
	case !filepath.IsAbs(c.PasswordFile):
		return fmt.Errorf("backup.%s: password_file: want the absolute path of a file that has the repository's password: %w", name, cairn.ErrInvalid)
	}
	return cairn.CheckName("backup", name)
}

func (c *Config) resticCache() string { return filepath.Join(c.DataDir, "restic") }

// piecesVersion is the first command version whose nodes restore volumes from pieces.
const piecesVersion = 10

// newBackupService creates the backup service, which handles requests from the API and from other
// nodes. It also registers workers with the share actor, which write backups to the configured
// repositories.
func newBackupService(n *Node, visitor *replica.Locker, shares *share.Actor) *backup.Service {
	id := n.member.Identity()
	store := &backup.Store{
		Node: id.Name, Repositories: make(map[string]backup.Repository), Shared: n.repositories.Accepted, Replicas: visitor,
		CanSavePieces: func() bool { return n.member.View().CommandVersion() >= piecesVersion }, Logger: n.logger,
		MapACL: func(acl []byte, owner uint32) []byte { return samba.AdoptACL(acl, owner, string(id.Cluster.ID)) },
	}
	store.Maintenance = &backup.Maintenance{Self: id.Node, Member: n.member, WakeSchedules: func() {
		for key := range share.KeysToWake(n.member.View(), id.Node, nil) {
			n.runtime.Wake(key)
		}
	}}
	store.IsUnconfirmed = func() bool { return n.member.View().IsRestoreUnconfirmed() }
	for name, config := range n.config.Backups {
		store.Repositories[name] = backup.Repository{
			Name: name, Node: id.Name, Location: config.Repository, PasswordFile: config.PasswordFile, Cache: n.config.resticCache(),
		}
	}
	workers := saver.RegisterWorkers(shares, store, func(id cairn.ShareID) func(error) {
		return n.loops.BeginRun(cairn.LoopID{Loop: cairn.LoopBackup, Instance: string(id)}, n.backupTimeLimit(string(id)))
	})
	workers.CheckBackups = func(ctx context.Context, view *fsm.View, s *cairn.Share, lack error) error {
		err := cmp.Or(lack, n.repositories.CheckSeparateDisk(ctx, view.BackupPlanOf(s).Repository, view.Pool(view.Replica(s.Active).Pool)))
		n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopBackupCheck, Instance: string(s.ID)}, err)
		return err
	}
	return &backup.Service{Self: id.Node, Cluster: n.member, Store: store, Workers: workers, TimeoutScale: id.Patience}
}

var (
	_ server.BackupChecker      = (*backup.Service)(nil)
	_ server.RepositoryVerifier = (*backup.Service)(nil)
	_ saver.Expirer             = (*backup.Store)(nil)
	_ server.BackupProgress     = (*backup.Service)(nil)
	_ server.BackupFiles        = (*backup.Service)(nil)
)
