// Package archive transfers directory trees between file systems as streams. A stream contains
// either a whole tree, or the difference between a tree and a base that both sides have.
//
// The package does not know about pools, replicas or snapshots. Labels only prevent a stream from
// being applied to the wrong base.
package archive

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// A stream is a tar archive in PAX format. It contains a header entry, the removed names, every
// directory, every other entry that differs from the base, and a trailer entry. Names in the tree
// start with treePrefix, so they cannot be confused with the header or trailer.
const (
	streamEnd    = "cairn-dir-end"
	treePrefix   = "tree/"
	recordFrom   = "CAIRN.base"
	recordTo     = "CAIRN.snapshot"
	recordGone   = "CAIRN.gone"
	recordCount  = "CAIRN.entries"
	recordXattrs = "SCHILY.xattr."
	// recordLeft is the PAX record that tells operators which entries the sender omitted. Older
	// nodes ignore it.
	recordLeft = "CAIRN.left"
	// These three PAX records exist since format version 2. recordUp is the number of directories
	// to ascend before the entry. recordSize is the size of a sparse file, and recordData lists its
	// data ranges.
	recordUp   = "CAIRN.up"
	recordSize = "CAIRN.size"
	recordData = "CAIRN.data"
	// recordSocket is the PAX record that marks a FIFO entry as standing for a socket. Only the
	// Exact stream format uses it.
	recordSocket = "CAIRN.socket"
	// recordHoles is the PAX record that lists the holes to punch in a file. Its presence tells the
	// receiver to patch its existing file. It exists since format version 4.
	recordHoles = "CAIRN.holes"
	// recordMoved is the PAX record that marks a hard link whose target is in the base. Only the
	// Partial stream format uses it.
	recordMoved = "CAIRN.moved"
)

const (
	// Version is the newest stream format that every driver reads. Version 1 uses full paths and
	// does not preserve holes. Version 4 sends only the changed ranges of a large file that also
	// exists in the base.
	Version = 4
	// Exact is the stream format that also transfers sockets and all extended attributes, and fails
	// on anything that it cannot transfer. Use it when the receiver's tree must be identical,
	// because another kind of incremental stream, such as btrfs send, will be applied to it.
	Exact = 3
	// Partial is Version without the unchanged directories, and without the contents of moved
	// files. The receiver's copy of the base must have the attributes of its directories, and the
	// receiver must set Reader.Base.
	Partial = 5
)

// headerEntryName returns the name of a stream's first entry, which contains the version.
func headerEntryName(version int) string { return fmt.Sprintf("cairn-dir-stream-%d", version) }

// Label names the tree that a stream contains and the base that it applies to.
type Label struct {
	Tree string
	Base string // empty for a full stream
}

// Attribute names are escaped, because the key of a PAX record ends at the first equals sign.
var (
	escapeXattr   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeXattr = strings.NewReplacer("%25", "%", "%3D", "=")
)

// omissions collects the entries that cannot be transferred.
type omissions struct {
	count int
	first []string
}

// maxListedOmissions is how many omitted entries are listed by name.
const maxListedOmissions = 3

func (l *omissions) add(at *tree.Path, what string) {
	if l.count++; l.count <= maxListedOmissions {
		l.first = append(l.first, fmt.Sprintf("%s (%s)", tree.Short(at.String()), what))
	}
}

// String describes the omitted entries, or returns "" if there are none.
func (l *omissions) String() string {
	text := strings.Join(l.first, ", ")
	if more := l.count - len(l.first); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
