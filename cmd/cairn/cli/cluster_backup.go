package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// Backups in a directory are named CLUSTER-TIME.cairn, so that their names sort by age.
const (
	backupTime   = "20060102T150405Z"
	backupSuffix = ".cairn"
)

// clusterBackupOptions holds the flags of cairn cluster backup.
type clusterBackupOptions struct {
	out, passphrase string
	force           bool
	keep            int
}

func (a *App) newClusterBackupCmd() *cobra.Command {
	in := &clusterBackupOptions{}
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "backup", Short: "Write an encrypted backup of the cluster state",
		Example: "  cairn cluster backup --config /etc/cairn/cairn.toml --out /mnt/backup --keep 14 --passphrase-file /etc/cairn/passphrase",
		Long: `Write an encrypted backup from which cairn cluster restore can re-create the cluster. It contains the records of shares,
snapshots, users and access rules, and the cluster's keys. It does not contain the data of shares; use cairn backup for
that. Run the command on a node whose server is running.

If --out is a directory, the file is named after the cluster and the time, and --keep deletes the oldest of these files.
With --keep, a missing directory is created. Store the passphrase separately: the file cannot be read without it, and
anyone who has both can impersonate every user and node of the cluster.`,
	}, nil, func(ctx context.Context, cfg node.Config, _ string, _ []string) error {
		return a.writeClusterBackup(ctx, cfg, in)
	})
	set := cmd.Flags()
	set.StringVar(&in.out, "out", "", "`FILE` to write, or a directory")
	set.StringVar(&in.passphrase, "passphrase-file", "", "`FILE` with the passphrase (default: ask for it)")
	set.BoolVar(&in.force, "force", false, "replace the file if it exists")
	set.IntVar(&in.keep, "keep", 0, "keep this many backups in the directory and delete older ones (default: all)")
	return cmd
}

func (a *App) writeClusterBackup(ctx context.Context, cfg node.Config, in *clusterBackupOptions) (err error) {
	if in.out == "" {
		return usagef("cluster backup: --out is missing; give a file, or a directory")
	}
	info, err := os.Stat(in.out)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("backup: %w", err)
	}
	create := err != nil && in.keep > 0
	directory := create || err == nil && info.IsDir()
	if in.keep < 0 || in.keep > 0 && !directory {
		return usagef("--keep %d: want a number from 1, and a directory in --out", in.keep)
	}
	passphrase, err := a.readPassphrase(ctx, in.passphrase, true)
	if err != nil {
		return err
	}
	if cfg, err = a.unlockDataDir(ctx, cfg); err != nil {
		return err
	}
	data, err := node.FetchBackup(ctx, cfg)
	if err != nil {
		return err
	}
	if data, err = encrypt(data, passphrase); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	// Verify that the backup can be read before an operator relies on it.
	backup, err := decryptClusterBackup(bytes.NewReader(data), passphrase)
	if err != nil {
		return err
	}
	// Do not create parent directories: they may belong on a disk that is not mounted.
	if create {
		if err := os.Mkdir(in.out, 0o700); err != nil {
			return fmt.Errorf("backup: %w; mount its disk or create the parent directory", err)
		}
		if err := syncDir(filepath.Dir(filepath.Clean(in.out))); err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		a.notef("created directory %s", in.out)
	}
	path := in.out
	if directory {
		path = filepath.Join(in.out, backup.Cluster.Name+"-"+a.Now().UTC().Format(backupTime)+backupSuffix)
	}
	file, err := openSecretFile(path, in.force)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	if err := file.commit(data); err != nil {
		return err
	}
	a.notef("wrote %s: state %016x of cluster %s, %s", path, backup.View().Digest(), backup.Cluster.Name, cairn.FormatSize(int64(len(data))))
	if in.keep > 0 {
		return a.pruneClusterBackups(in.out, backup.Cluster.Name, in.keep)
	}
	return nil
}

// pruneClusterBackups deletes all but the newest keep backups of the named cluster from dir. It
// orders them by file name.
func (a *App) pruneClusterBackups(dir, name string, keep int) error {
	entries, err := os.ReadDir(dir) // ReadDir sorts by name.
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		// Strip the cluster name instead of including it in the time layout. In a layout, Go would
		// read the "1" of "dc1" as the month, so the backups of cluster "dc2" would match too.
		at, own := strings.CutPrefix(e.Name(), name+"-")
		_, err := time.Parse(backupTime+backupSuffix, at)
		return !own || err != nil
	})
	for _, old := range entries[:max(0, len(entries)-keep)] {
		if err := os.Remove(filepath.Join(dir, old.Name())); err != nil {
			return fmt.Errorf("old backup: %w", err)
		}
		a.notef("deleted %s", filepath.Join(dir, old.Name()))
	}
	return nil
}
