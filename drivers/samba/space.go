package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
)

// Samba runs the "dfree command" as the user, and Cairn cannot pass it arguments. So for each
// service, spaceDir holds a link to the script and a file with the service's size and free space.
// The directory is mounted at spaceMount, because /run usually forbids execution.
const (
	spaceDir        = "space"
	spaceMount      = "dfree"
	spaceScriptFile = "script"
	spaceSuffix     = ".space"
	spaceInterval   = 2 * time.Second
)

// spaceScript prints total and free KiB. The pool may have less space left than the share.
// Samba 4.17 replaces 0 free blocks with 1024, so the minimum is 1.
const spaceScript = `#!/bin/sh
read -r total free root < "$0` + spaceSuffix + `" || exit
set -- $(stat -f -c '%a %S' "$root")
[ $# -ne 2 ] || [ $(($1 * $2 / 1024)) -ge "$free" ] || free=$(($1 * $2 / 1024))
echo "$total" $((free > 0 ? free : 1)) 1024
`

// quota is the size to report to clients when an export's file system reports a larger one, as
// btrfs does. It is zero if the file system's figures are correct.
type quota struct {
	id   drivers.ExportID
	size int64
}

func detectQuota(spec drivers.ExportSpec) (quota, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(spec.Root, &stat); err != nil {
		return quota{}, fmt.Errorf("root %s: %w", spec.Root, err)
	}
	if int64(stat.Blocks)*stat.Bsize <= spec.Size {
		return quota{}, nil
	}
	return quota{spec.ID, spec.Size}, nil
}

// updateSpaceFiles writes the files from which Samba reads a share's size and free space. It
// removes them if the share has no quota. The caller holds e.mu.
func (e *Exporter) updateSpaceFiles(name string) error {
	s, link := e.services[name], filepath.Join(e.server.dir, spaceDir, name)
	old, exists := e.space[name]
	if s.quota.size == 0 {
		if !exists {
			return nil
		}
		delete(e.space, name)
		return errors.Join(os.Remove(link), os.Remove(link+spaceSuffix))
	}
	free := s.quota.size
	if e.config.Used != nil {
		free -= e.config.Used(s.quota.id)
	}
	text := fmt.Sprintf("%d %d %s\n", s.quota.size>>10, max(0, free)>>10, s.point)
	if text == old {
		return nil
	}
	if !exists {
		if err := ensureBindMount(filepath.Dir(link), filepath.Join(e.server.dir, spaceMount), true); err != nil {
			return err
		}
		if err := os.Symlink(spaceScriptFile, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	if err := record.WriteFile(link+spaceSuffix, []byte(text), 0o644); err != nil {
		return err
	}
	e.space[name] = text
	return nil
}

// refreshSpaceLoop periodically updates the free space that Samba reports for each share, until ctx
// is done.
func (e *Exporter) refreshSpaceLoop(ctx context.Context) {
	ticker := time.NewTicker(spaceInterval)
	defer ticker.Stop()
	for failing := false; ; {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		var failed error
		e.mu.Lock()
		for name := range e.services {
			if err := e.updateSpaceFiles(name); err != nil {
				failed = err
			}
		}
		e.mu.Unlock()
		if failed != nil && !failing {
			e.config.Logger.Warn("samba: clients see outdated free space", "error", failed)
		}
		failing = failed != nil
	}
}
