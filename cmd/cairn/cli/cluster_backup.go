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

// backupOf names the backups that are written into a directory: they sort by age.
const (
	backupTime   = "20060102T150405Z"
	backupSuffix = ".cairn"
)

// stateBackup is what cluster backup is asked for.
type stateBackup struct {
	out, passphrase string
	force           bool
	keep            int
}

func (a *App) clusterBackup() *cobra.Command {
	in := &stateBackup{}
	cmd := a.localFile(&cobra.Command{
		Use: "backup", Short: "Write an encrypted file from which the cluster can be restored",
		Example: "  cairn cluster backup --config /etc/cairn/cairn.toml --out /mnt/backup --keep 14 --passphrase-file /etc/cairn/passphrase",
		Long: `Write an encrypted file from which cairn cluster restore can make the cluster again: what shares, snapshots, users and rules there are,
and the keys of the cluster. It has no data of shares; that is what cairn backup is for. Run it on a node whose server runs.

If --out is a directory, the file gets the name of the cluster and the time, and --keep deletes the oldest of these files. With --keep,
a missing directory is created. Keep the passphrase somewhere else: without it nobody can read the file, and whoever has both can
act for everybody in the cluster.`,
	}, nil, func(ctx context.Context, cfg node.Config, _ string, _ []string) error {
		return a.writeState(ctx, cfg, in)
	})
	set := cmd.Flags()
	set.StringVar(&in.out, "out", "", "`FILE` to write, or a directory")
	set.StringVar(&in.passphrase, "passphrase-file", "", "`FILE` with the passphrase (default: ask for it)")
	set.BoolVar(&in.force, "force", false, "replace the file if it is there")
	set.IntVar(&in.keep, "keep", 0, "keep so many backups in the directory, and delete older ones (default: all)")
	return cmd
}

func (a *App) writeState(ctx context.Context, cfg node.Config, in *stateBackup) (err error) {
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
	passphrase, err := a.passphrase(ctx, in.passphrase, true)
	if err != nil {
		return err
	}
	data, err := node.FetchBackup(ctx, cfg)
	if err != nil {
		return err
	}
	if data, err = seal(data, passphrase); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	backup, err := openState(bytes.NewReader(data), passphrase) // before anybody relies on it
	if err != nil {
		return err
	}
	if create { // not its parents: they may be on a disk that is not mounted
		if err := os.Mkdir(in.out, 0o700); err != nil {
			return fmt.Errorf("backup: %w; mount its disk or create the parent directory", err)
		}
		if err := syncDir(filepath.Dir(filepath.Clean(in.out))); err != nil {
			return fmt.Errorf("backup: %w", err)
		}
		a.notef("directory %s is created", in.out)
	}
	path := in.out
	if directory {
		path = filepath.Join(in.out, backup.Cluster.Name+"-"+a.Now().UTC().Format(backupTime)+backupSuffix)
	}
	file, err := openSecret(path, in.force)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	if err := file.commit(data); err != nil {
		return err
	}
	a.notef("%s is written: state %016x of cluster %s, %s", path, backup.View().Digest(), backup.Cluster.Name, cairn.FormatSize(int64(len(data))))
	if in.keep > 0 {
		return a.forgetStates(in.out, backup.Cluster.Name, in.keep)
	}
	return nil
}

// forgetStates deletes the oldest backups of a cluster from a directory, by their names.
func (a *App) forgetStates(dir, name string, keep int) error {
	entries, err := os.ReadDir(dir) // sorted
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		// The name must not be part of the layout, where "dc1" would match "dc2" as a month.
		at, own := strings.CutPrefix(e.Name(), name+"-")
		_, err := time.Parse(backupTime+backupSuffix, at)
		return !own || err != nil
	})
	for _, old := range entries[:max(0, len(entries)-keep)] {
		if err := os.Remove(filepath.Join(dir, old.Name())); err != nil {
			return fmt.Errorf("old backup: %w", err)
		}
		a.notef("%s is deleted", filepath.Join(dir, old.Name()))
	}
	return nil
}
