package webdav

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// The names of a shared file move to its copy one by one, so a crash can split them. A relink record lets
// the next export finish that. It is another link to the copy, in the staging directory, and its name
// identifies the original.

// relinkSuffix ends the name of a relink record. The size and time tell the original from a later file
// with its inode number. The device number can change in a reboot.
func relinkSuffix(original *unix.Stat_t) string {
	return fmt.Sprintf(".%d.%d.%d%s", original.Ino, original.Size, original.Mtim.Nano(), drivers.RecoverySuffix)
}

// recordRelink durably creates the record of a copy, if its original has several names in the share.
func (x *export) recordRelink(staged *privateCopy) error {
	x.renameMu.Lock()
	hasLinks := len(x.links.paths[tree.IDOf(&staged.original.stat)]) > 1
	x.renameMu.Unlock()
	if !hasLinks {
		return nil
	}
	record := x.newStagingEntry()
	record.name += relinkSuffix(&staged.original.stat)
	if err := staged.link(record); err != nil {
		return err
	}
	staged.record = &record
	return x.syncParent(record)
}

func (en entry) link(to entry) error {
	if err := unix.Linkat(int(en.dir.Fd()), en.name, int(to.dir.Fd()), to.name, 0); err != nil {
		return fmt.Errorf("link copy: %w", err)
	}
	return nil
}

// finishRelink durably gives a record's copy the names that its original still has, if the copy has got
// any. No request may be running.
func (x *export) finishRelink(ctx context.Context, record entry) error {
	copied, err := record.lstat()
	if err != nil {
		return err
	}
	var hasStarted bool
	var remaining []string
	err = x.visitFiles(ctx, func(n *tree.Node) {
		if tree.IDOf(&n.Stat) == copied.id {
			hasStarted = true
		} else if tree.IsFile(&n.Stat) && strings.HasSuffix(record.name, relinkSuffix(&n.Stat)) {
			remaining = append(remaining, "/"+n.Path())
		}
	})
	if err != nil || !hasStarted {
		return err
	}
	link := entry{dir: record.dir, name: record.name + ".link"}
	for _, name := range remaining {
		if err := link.unlink(); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
		en, err := x.openEntry(name, http.StatusNotFound)
		if err != nil {
			return err
		}
		if err = record.link(link); err == nil {
			err = link.rename(en, 0)
		}
		if err == nil {
			err = x.syncParent(en)
		}
		if en.close(); err != nil {
			return err
		}
	}
	return nil
}
