package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

// The share that is lost, and how many of the files it has.
const (
	savedShare = "letters"
	savedFiles = 1000
)

// backUp deletes a share with all that it has, and makes it anew from a backup outside the cluster.
func (d *demo) backUp(ctx context.Context) (string, error) {
	if !d.restic {
		return "", fmt.Errorf("%w: restic is not installed (Debian: restic)", errSkipped)
	}
	if err := d.cairn(ctx, nil, "share", "create", savedShare, "--size", "1GiB"); err != nil {
		return "", err
	}
	files, err := d.open(ctx, savedShare)
	if err != nil {
		return "", err
	}
	saved, _, err := upload(ctx, files, d.source.first(savedFiles), d.parallel)
	files.Close()
	if err != nil {
		return "", err
	}
	for _, command := range [][]string{
		{"backup", "create", savedShare, "--to", local.Repository},
		{"share", "delete", savedShare, "--yes"},
		{"backup", "restore", local.Repository, savedShare},
	} {
		if err := d.cairn(ctx, nil, command...); err != nil {
			return "", err
		}
	}
	if files, err = d.open(ctx, savedShare); err != nil {
		return "", err
	}
	defer files.Close()
	got, _, bytes, err := download(ctx, files, d.parallel)
	if err != nil {
		return "", err
	}
	if err := saved.compare(got).err(); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d files, %s, all the same\nsha256 of all: %s", len(got), cairn.FormatSize(bytes), got.digest()), d.cairn(ctx, nil, "share", "delete", savedShare, "--yes")
}

// addRepository gives the servers a place for backups, if this machine can.
func (d *demo) addRepository(ctx context.Context) error {
	err := d.cluster.AddRepository(ctx)
	if d.restic = err == nil; errors.Is(err, cairn.ErrNotSupported) {
		return nil
	}
	return err
}
