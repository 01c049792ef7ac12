package volumefs

import "github.com/cairn-storage/cairn"

// Root returns the directory with the files of an exported replica, or "" if it is not mounted.
func (m *Mounter) Root(id cairn.ReplicaID) string {
	if f, _ := m.findMount(id); f != nil {
		return f.root()
	}
	return ""
}
