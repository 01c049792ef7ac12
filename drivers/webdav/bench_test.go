package webdav

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// parallel is how many connections the benchmarks use.
const parallel = 16

// BenchmarkSmallPut compares small PUTs over TLS with the same system calls made directly: store,
// fsync, rename, fsync of the directory. Both are limited by the disk, so their ratio is what
// matters.
func BenchmarkSmallPut(b *testing.B) {
	data := strings.Repeat("x", 4096)
	b.Run("direct", func(b *testing.B) {
		root, staging := b.TempDir(), b.TempDir()
		runParallel(b, func(n int64) error { return writeFileDirectly(root, staging, fmt.Sprint(n), data) })
	})
	b.Run("webdav", func(b *testing.B) {
		e, server := startServer(b, &fakeGuard{}, io.Discard)
		_, err := e.Export(b.Context(), drivers.ExportSpec{
			ID: drivers.ExportID{Replica: "r"}, Share: "s", Root: b.TempDir(), Staging: b.TempDir(), Size: 1 << 40, EnforceSize: true,
			Rules: []cairn.AccessRule{localhost},
		})
		if err != nil {
			b.Fatal(err)
		}
		client := newHTTPClient(b, server, netip.Addr{})
		runParallel(b, func(n int64) error {
			req, err := http.NewRequestWithContext(b.Context(), "PUT", fmt.Sprintf("%s/shares/s/%d", server.URL, n), strings.NewReader(data))
			if err != nil {
				return err
			}
			if res, err := roundTrip(client, req); err != nil || res.status != http.StatusCreated {
				return fmt.Errorf("%d %s: %w", res.status, res.body, err)
			}
			return nil
		})
	})
}

// BenchmarkLock measures concurrent clients that lock and unlock documents, with and without saving
// them.
func BenchmarkLock(b *testing.B) {
	for _, saved := range []bool{false, true} {
		b.Run(fmt.Sprint("saved=", saved), func(b *testing.B) {
			e, server := startServer(b, &fakeGuard{}, io.Discard)
			root := b.TempDir()
			_, err := e.Export(b.Context(), drivers.ExportSpec{
				ID: drivers.ExportID{Replica: "r"}, Share: "s", Root: root, Staging: b.TempDir(), Size: 1 << 40, Rules: []cairn.AccessRule{localhost},
			})
			if err != nil {
				b.Fatal(err)
			}
			client := newHTTPClient(b, server, netip.Addr{})
			runParallel(b, func(n int64) error {
				name := fmt.Sprint("document-", n)
				if err := os.WriteFile(filepath.Join(root, name), nil, 0o600); err != nil {
					return err
				}
				send := func(method, header, value, body string) (string, error) {
					req, err := http.NewRequestWithContext(b.Context(), method, server.URL+"/shares/s/"+name, strings.NewReader(body))
					if err != nil {
						return "", err
					}
					req.Header.Set(header, value)
					res, err := roundTrip(client, req)
					if err == nil && res.status/100 != 2 {
						err = fmt.Errorf("%s: %d %s", method, res.status, res.body)
					}
					return res.header.Get("Lock-Token"), err
				}
				token, err := send("LOCK", "Timeout", "Second-600", lockBody)
				if err == nil && saved {
					_, err = send("PUT", "If", "("+token+")", "saved")
				}
				if err == nil {
					_, err = send("UNLOCK", "Lock-Token", token, "")
				}
				return err
			})
		})
	}
}

func runParallel(b *testing.B, do func(n int64) error) {
	var next atomic.Int64
	var workers sync.WaitGroup
	b.ResetTimer()
	for range parallel {
		workers.Go(func() {
			for n := next.Add(1); n <= int64(b.N); n = next.Add(1) {
				if err := do(n); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	workers.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
}

func writeFileDirectly(root, staging, name, data string) error {
	file, err := os.Create(filepath.Join(staging, name))
	if err != nil {
		return err
	}
	_, err = file.WriteString(data)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(staging, name), filepath.Join(root, name)); err != nil {
		return err
	}
	dir, err := os.Open(root)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
