package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

// Name and file count of the share in the backup step.
const (
	backupShare     = "letters"
	backupFileCount = 1000
)

// backUpAndRestore backs up a share to an external repository, deletes the share, restores it and
// compares every byte.
func (d *demo) backUpAndRestore(ctx context.Context) (string, error) {
	if !d.hasRestic {
		return "", fmt.Errorf("%w: restic is not installed (Debian: restic)", errSkipped)
	}
	if err := d.runCLI(ctx, nil, "share", "create", backupShare, "--size", "1GiB"); err != nil {
		return "", err
	}
	files, err := d.grantAccessAndDialShare(ctx, backupShare)
	if err != nil {
		return "", err
	}
	saved, _, err := uploadTree(ctx, files, d.source.firstFiles(backupFileCount), d.parallel)
	files.Close()
	if err != nil {
		return "", err
	}
	for _, command := range [][]string{
		{"backup", "create", backupShare, "--to", local.Repository},
		{"share", "delete", backupShare, "--yes"},
		{"backup", "restore", local.Repository, backupShare},
	} {
		if err := d.runCLI(ctx, nil, command...); err != nil {
			return "", err
		}
	}
	if files, err = d.grantAccessAndDialShare(ctx, backupShare); err != nil {
		return "", err
	}
	defer files.Close()
	got, _, bytes, err := downloadTree(ctx, files, d.parallel)
	if err != nil {
		return "", err
	}
	if err := saved.compare(got).err(); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d files, %s, all the same\nsha256 of all: %s", len(got), cairn.FormatSize(bytes), got.digest()), d.runCLI(ctx, nil, "share", "delete", backupShare, "--yes")
}

// addBackupRepository configures a backup repository on the servers, if restic is installed.
func (d *demo) addBackupRepository(ctx context.Context) error {
	err := d.cluster.AddRepository(ctx)
	if d.hasRestic = err == nil; errors.Is(err, cairn.ErrNotSupported) {
		return nil
	}
	return err
}
