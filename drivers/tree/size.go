package tree

import "context"

// Size sums the apparent sizes of a tree's regular files, including holes. The zero value is ready
// to use.
type Size struct {
	Used int64 // total bytes, counting a file with several hard links once
	Own  int64 // bytes that removing the tree would free; excludes files with hard links outside the tree
	// links counts the links seen so far of each file with several hard links.
	links map[ID]uint64
}

// Add accounts for one directory entry.
func (s *Size) Add(n *Node) error {
	if !IsFile(&n.Stat) {
		return nil
	}
	seen := uint64(1)
	if n.Stat.Nlink > 1 {
		if s.links == nil {
			s.links = make(map[ID]uint64)
		}
		s.links[IDOf(&n.Stat)]++
		seen = s.links[IDOf(&n.Stat)]
	}
	if seen == 1 {
		s.Used += n.Stat.Size
	}
	if seen == uint64(n.Stat.Nlink) {
		s.Own += n.Stat.Size
	}
	return nil
}

// SizeOf returns the Size of a file or directory tree. The name is relative to the directory
// descriptor "at", which may be unix.AT_FDCWD.
func SizeOf(ctx context.Context, at int, name string) (Size, error) {
	var s Size
	err := Visit(ctx, at, name, s.Add)
	return s, err
}

// Visit calls visit for the named file, or for every entry below the named directory. The name is
// relative to at, which may be unix.AT_FDCWD.
func Visit(ctx context.Context, at int, name string, visit func(*Node) error) error {
	st, err := lstatat(at, name)
	if err != nil {
		return err
	}
	if !IsDir(&st) {
		return visit(&Node{Name: name, Stat: st, walk: &walker{frames: make([]frame, 1)}})
	}
	top, err := Open(at, name)
	if err != nil {
		return err
	}
	defer top.Release()
	return Walk(ctx, top, Each(visit))
}
