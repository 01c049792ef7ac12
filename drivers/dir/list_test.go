package dir_test

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
)

// List must not report damage if a replica is deleted, and possibly replaced, between reading its
// marker file and checking its data. List holds no lock, so the test pauses it there by replacing
// the marker file with a FIFO.
func TestListToleratesConcurrentDelete(t *testing.T) {
	tests := map[string]func(t *testing.T, home string){
		"gone":     func(*testing.T, string) {},
		"replaced": func(t *testing.T, home string) { must(t, os.Mkdir(home, 0o700)) },
	}
	for name, next := range tests {
		t.Run(name, func(t *testing.T) {
			var p *dir.Pool
			var path string
			p, path = openTestPool(t, func(name string, do func() error) error {
				if name != "COMMIT take replica away" {
					return do()
				}
				return listPoolDuringReplicaMove(t, p, path, func() error {
					err := do()
					next(t, filepath.Join(path, "r1"))
					return err
				})
			})
			createReplica(t, p, "r1")
			must(t, p.Delete(t.Context(), "r1", 1))
		})
	}
}

// listPoolDuringReplicaMove runs List and pauses it after its last open of r1's marker file. It
// then calls the move function, which moves r1 to the work directory.
func listPoolDuringReplicaMove(t *testing.T, p *dir.Pool, path string, move func() error) error {
	mark := filepath.Join(path, "r1/.cairn-replica")
	content, err := os.ReadFile(mark)
	must(t, err)
	must(t, os.Rename(mark, mark+".kept"))
	must(t, unix.Mkfifo(mark, 0o600))
	must(t, unix.Mkfifo(mark+".second", 0o600))
	type listing struct {
		objects []drivers.Object
		err     error
	}
	ended := make(chan listing, 1)
	go func() {
		objects, err := p.List(t.Context())
		ended <- listing{objects, err}
	}()
	// This open blocks until List opens the marker file to check which replica it belongs to.
	firstOpen, err := os.OpenFile(mark, os.O_WRONLY, 0)
	must(t, err)
	must(t, os.Rename(mark+".second", mark))
	writeAndClose(t, firstOpen, content)
	// This open blocks until List opens the marker file again to read the replica.
	replica, err := os.OpenFile(mark, os.O_WRONLY, 0)
	must(t, err)
	moved := move()
	kept := filepath.Join(path, ".cairn-work/r1/.cairn-replica")
	must(t, os.Rename(kept+".kept", kept))
	writeAndClose(t, replica, content)
	got := <-ended
	must(t, got.err)
	if len(got.objects) != 1 || got.objects[0].ID != "r1" || got.objects[0].Ready {
		t.Errorf("List: %+v; want r1, partly removed", got.objects)
	}
	return moved
}

func writeAndClose(t *testing.T, pipe *os.File, content []byte) {
	_, err := pipe.Write(content)
	must(t, err)
	must(t, pipe.Close())
}
