package dir

import (
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// StreamVersion implements drivers.Versioner.
func (p *Pool) StreamVersion() int { return archive.Partial }

// ExchangeVersion implements drivers.Exchanger.
func (p *Pool) ExchangeVersion() int { return archive.Version }

var (
	_ drivers.Versioner = (*Pool)(nil)
	_ drivers.Exchanger = (*Pool)(nil)
)

// versionLookups looks up the recorded version (inode, ctime and size) of a file, in a tree and in
// the base snapshot. A file with the same version in both need not be read.
type versionLookups struct {
	inTree, inBase func(*tree.Node) (fileVersion, bool)
}

func (k versionLookups) isUnchanged(n *tree.Node, _ *unix.Stat_t) bool {
	now, ok := k.inTree(n)
	then, was := k.inBase(n)
	return ok && was && now == then
}

// withTreeDiff opens two trees and calls use with d set to them. base may be "".
func (o *op) withTreeDiff(path, base string, d archive.Diff, use func(archive.Diff) error) (err error) {
	if d.Tree, err = o.openTree(path); err != nil {
		return err
	}
	defer d.Tree.Release()
	if base != "" {
		if d.Base, err = o.openTree(base); err != nil {
			return err
		}
		defer d.Base.Release()
	}
	return use(d)
}

func (o *op) diffSize(path, base string, d archive.Diff) (size int64, err error) {
	err = o.withTreeDiff(path, base, d, func(d archive.Diff) (err error) {
		size, err = d.Size(o.ctx)
		return err
	})
	return size, err
}
