package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// BackupConfig is a repository of restic.
type BackupConfig struct {
	Repository   string `toml:"repository"`
	PasswordFile string `toml:"password_file"`
}

func (c *BackupConfig) check(name string) error {
	remote := strings.HasPrefix(c.Repository, "sftp:") || strings.HasPrefix(c.Repository, "s3:")
	withPassword := regexp.MustCompile(`^(sftp|s3):(https?:)?(//)?[^/@:]*:[^/@][^@]*@`)
	switch { // errors do not repeat what may be a password: they are logged
	case withPassword.MatchString(c.Repository): // the arguments of restic would show it
		return fmt.Errorf("backup.%s: repository: has a password in it, which other users of this machine could see; give the server the SSH key or AWS_SECRET_ACCESS_KEY instead: %w", name, cairn.ErrInvalid)
	case !remote && !filepath.IsAbs(c.Repository):
		return fmt.Errorf("backup.%s: repository: want an absolute path, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET: %w", name, cairn.ErrInvalid)
	case !filepath.IsAbs(c.PasswordFile):
		return fmt.Errorf("backup.%s: password_file: want the absolute path of a file that has the repository's password: %w", name, cairn.ErrInvalid)
	}
	return cairn.CheckName("backup", name)
}

// backups makes and restores those of shares that this node serves.
type backups struct {
	peerv1.UnimplementedBackupServiceServer
	member  *cluster.Node
	visitor *replica.Visitor
	config  Config
}

var _ server.BackupChecker = (*backups)(nil)

// newBackups also adds the workers for backups to the share actor.
func newBackups(n *Node, visitor *replica.Visitor, shares *share.Actor) *backups {
	b := &backups{member: n.member, visitor: visitor, config: n.config}
	shares.Workers[share.ScheduledBackup] = share.RunActor(n.loops.Actor(cairn.LoopBackup, n.backupLimit, &saver.Actor{
		Node: n.member.Identity().Node, Viewer: n.member, Store: plannedBackups{b}, Now: time.Now, Turns: make(chan struct{}, backupsAtOnce),
		Patience: n.member.Identity().Patience,
	}))
	return b
}

// repository is one of this node's configuration.
func (b *backups) repository(name string) (*backup.Repository, error) {
	id := b.member.Identity()
	config, ok := b.config.Backups[name]
	if !ok {
		known := "it has none"
		if len(b.config.Backups) > 0 {
			known = "it has " + strings.Join(slices.Sorted(maps.Keys(b.config.Backups)), ", ")
		}
		return nil, fmt.Errorf("repository %s: is not in the configuration of node %s; %s; add a section [backup.%[1]s] there and restart the server: %[4]w",
			name, id.Name, known, cairn.ErrPrecondition)
	}
	return &backup.Repository{
		Name: name, Node: id.Name, Location: config.Repository, PasswordFile: config.PasswordFile, Cache: filepath.Join(b.config.DataDir, "restic"),
	}, nil
}

// SaveShare implements peerv1.BackupServiceServer.
func (b *backups) SaveShare(ctx context.Context, request *peerv1.SaveShareRequest) (*peerv1.SaveShareResponse, error) {
	made, err := b.save(ctx, cairn.ShareID(request.GetShare()), request.GetRepository(), false)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return &peerv1.SaveShareResponse{Backup: made}, nil
}

func (b *backups) save(ctx context.Context, id cairn.ShareID, name string, planned bool) (*pb.Backup, error) {
	repository, err := b.repository(name)
	if err != nil {
		return nil, err
	}
	share, err := b.share(ctx, id)
	if err != nil {
		return nil, err
	}
	var made backup.Backup
	err = b.visitor.Read(ctx, share.Active, func(frozen replica.Frozen) error {
		made = backup.Backup{At: frozen.At, Of: *share, Planned: planned}
		made.Of.Size = frozen.Size
		save := repository.SaveFiles
		if share.Volume() {
			save = repository.SaveVolume
		}
		// failpoint: backing-up
		made, err = save(ctx, made, frozen.Root)
		// failpoint: backed-up
		return err
	})
	if err != nil {
		return nil, err
	}
	return backupPB(name, made), nil
}

// share may have been made a moment ago, so this node's own view does not do.
func (b *backups) share(ctx context.Context, id cairn.ShareID) (*cairn.Share, error) {
	view, err := b.member.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("share %s: %w", id, err)
	}
	share := view.Share(id)
	if share == nil {
		return nil, fmt.Errorf("share %s: %w", id, cairn.ErrNotFound)
	}
	return share, nil
}

// LoadShare implements peerv1.BackupServiceServer.
func (b *backups) LoadShare(ctx context.Context, request *peerv1.LoadShareRequest) (*peerv1.LoadShareResponse, error) {
	warnings, err := b.load(ctx, cairn.ShareID(request.GetShare()), request.GetRepository(), request.GetBackup())
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return &peerv1.LoadShareResponse{Warnings: warnings}, nil
}

// load checks the repository's name before the share; CheckRepository depends on that order.
func (b *backups) load(ctx context.Context, id cairn.ShareID, name, saved string) (warnings []string, err error) {
	repository, err := b.repository(name)
	if err != nil {
		return nil, err
	}
	share, err := b.share(ctx, id)
	if err != nil {
		return nil, err
	}
	clusterID := string(b.member.Identity().Cluster.ID)
	adopt := func(acl []byte, owner uint32) []byte { return samba.AdoptACL(acl, owner, clusterID) }
	err = b.visitor.Fill(ctx, share.Active, func(object drivers.Object) (err error) {
		// failpoint: restoring
		if share.Volume() {
			return repository.RestoreVolume(ctx, saved, object.Root, object.Size)
		}
		warnings, err = repository.RestoreTree(ctx, saved, object.Root, adopt)
		return err
	})
	// failpoint: restored
	return warnings, err
}

// checkRepositoryTimeout bounds the query for another node's repositories.
const checkRepositoryTimeout = 5 * time.Second

// CheckRepository implements server.BackupChecker. It requests a restore into no share: nodes of
// every version check the repository first, and then report the share as not found.
func (b *backups) CheckRepository(ctx context.Context, node cairn.NodeID, name string) error {
	id := b.member.Identity()
	_, local := b.repository(name)
	if node == id.Node {
		return local
	}
	ctx, cancel := context.WithTimeout(ctx, checkRepositoryTimeout*time.Duration(max(1, id.Patience)))
	defer cancel()
	switch err := b.Load(ctx, node, "", name, ""); {
	case errors.Is(err, cairn.ErrPrecondition):
		return err
	case errors.Is(err, cairn.ErrNotFound), local == nil: // a name that this node knows is not a typo
		return nil
	default:
		return fmt.Errorf("repository %s: node %s does not have it, and the share's node does not respond (%v); check the name, or try again later: %w",
			name, id.Name, err, cairn.ErrUnavailable)
	}
}

// Save implements server.Backups.
func (b *backups) Save(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository string) (*pb.Backup, error) {
	if node == b.member.Identity().Node {
		return b.save(ctx, share, repository, false)
	}
	conn, err := b.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	answer, err := peerv1.NewBackupServiceClient(conn).SaveShare(ctx, &peerv1.SaveShareRequest{Share: string(share), Repository: repository})
	return answer.GetBackup(), errs.FromCall(err, true, false)
}

// Load implements server.Backups.
func (b *backups) Load(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, saved string) error {
	_, err := b.LoadChecked(ctx, node, share, repository, saved)
	return err
}

// LoadChecked implements server.BackupChecker.
func (b *backups) LoadChecked(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, saved string) ([]string, error) {
	if node == b.member.Identity().Node {
		return b.load(ctx, share, repository, saved)
	}
	conn, err := b.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	answer, err := peerv1.NewBackupServiceClient(conn).LoadShare(ctx, &peerv1.LoadShareRequest{Share: string(share), Repository: repository, Backup: saved})
	return answer.GetWarnings(), errs.FromCall(err, true, false)
}

// List implements server.Backups.
func (b *backups) List(ctx context.Context, name string) ([]*pb.Backup, error) {
	list, _, err := b.ListChecked(ctx, name)
	return list, err
}

// ListChecked implements server.BackupChecker.
func (b *backups) ListChecked(ctx context.Context, name string) ([]*pb.Backup, []string, error) {
	repository, err := b.repository(name)
	if err != nil {
		return nil, nil, err
	}
	all, warnings, err := repository.ListChecked(ctx)
	if err != nil {
		return nil, nil, err
	}
	list := make([]*pb.Backup, len(all))
	for i, one := range all {
		list[i] = backupPB(name, one)
	}
	return list, warnings, nil
}

// Delete implements server.Backups.
func (b *backups) Delete(ctx context.Context, name, saved string) error {
	repository, err := b.repository(name)
	if err != nil {
		return err
	}
	return repository.Delete(ctx, saved)
}

func backupPB(repository string, b backup.Backup) *pb.Backup {
	name := b.Of.Name
	if b.Of.Volume() {
		name = b.Of.Ref().String()
	}
	return &pb.Backup{
		Id: b.ID, Repository: repository, Share: name, Project: string(b.Of.Project), ShareId: string(b.Of.ID), Protocol: string(b.Of.Protocol), Type: b.Of.Type,
		Size: b.Of.Size, CreatedAt: b.At.UTC().Format(time.RFC3339), Host: b.Host, Bytes: cmp.Or(b.Bytes, b.Space), Stored: b.Stored,
	}
}

// backupsAtOnce is how many backups a node makes by plans at a time. Many are due at midnight.
const backupsAtOnce = 2

// plannedBackups are those that plans ask for. It implements saver.Store.
type plannedBackups struct{ *backups }

// Made implements saver.Store.
func (p plannedBackups) Made(ctx context.Context, name string, share cairn.ShareID) (made []saver.Backup, err error) {
	repository, err := p.repository(name)
	if err != nil {
		return nil, err
	}
	all, err := repository.List(ctx)
	for _, one := range all {
		if one.Of.ID == share && one.Planned {
			made = append(made, saver.Backup{ID: one.ID, At: one.At.UnixNano()})
		}
	}
	return made, err
}

// Make implements saver.Store.
func (p plannedBackups) Make(ctx context.Context, repository string, share cairn.ShareID) error {
	_, err := p.save(ctx, share, repository, true)
	return err
}

// Remove implements saver.Store.
func (p plannedBackups) Remove(ctx context.Context, name string, made []saver.Backup) error {
	repository, err := p.repository(name)
	if err != nil {
		return err
	}
	var ids []string
	for _, one := range made {
		ids = append(ids, one.ID)
	}
	return repository.Delete(ctx, ids...)
}
