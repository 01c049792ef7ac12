package samba

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// closeInterval is the pause between attempts to close the files of a client that opens new ones.
const closeInterval = 100 * time.Millisecond

// unmountVersion unmounts a previous version. Clients reach it through their connection to the live
// share, so it closes single files, and kills a process only if that fails.
func (e *Exporter) unmountVersion(ctx context.Context, point string) error {
	if isBusy, err := tryUnmount(ctx, point, closeInterval); !isBusy {
		return err
	}
	if err := e.closeFilesAndUnmount(ctx, point); err != nil {
		e.config.Logger.Warn("samba: cannot close the files of a previous version; its clients lose all their open files", "path", point, "error", err)
	}
	return e.server.unmountOrKill(ctx, point)
}

func (e *Exporter) closeFilesAndUnmount(ctx context.Context, point string) (err error) {
	// smbd aborts if it closes a file during an asynchronous read. The first pause lets those finish.
	share := filepath.Base(filepath.Dir(point))
	defer func() { err = errors.Join(err, e.countClosers(share, -1)) }()
	if err := e.countClosers(share, 1); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, termGracePeriod+closeTimeout)
	defer cancel()
	for pause := termGracePeriod; ; pause = closeInterval {
		if isBusy, err := tryUnmount(ctx, point, pause); !isBusy {
			return err
		}
		if err := e.server.closeFilesUnder(ctx, point); err != nil {
			return err
		}
	}
}

// countClosers changes the number of calls that are closing files of the share. Its reads and
// writes are synchronous while there is one.
func (e *Exporter) countClosers(share string, change int) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	s, isServed := e.services[share]
	if !isServed {
		return nil
	}
	s.closers = max(0, s.closers+change) // The service may have been replaced.
	e.services[share] = s
	return e.writeConfigAndReload()
}

// tryUnmount is removeBindMount with a timeout. isBusy reports that only this timeout has expired.
func tryUnmount(ctx context.Context, point string, timeout time.Duration) (isBusy bool, err error) {
	attempt, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = removeBindMount(attempt, point)
	return ctx.Err() == nil && errors.Is(err, cairn.ErrTimeout), err
}

// unmountOrKill unmounts point, and kills the client processes that keep it busy.
func (s *server) unmountOrKill(ctx context.Context, point string) error {
	for {
		if isBusy, err := tryUnmount(ctx, point, termGracePeriod); !isBusy {
			return err
		}
		processes, err := s.listOpenFiles(point)
		if err != nil {
			return err
		}
		for pid := range processes {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("process %d of smbd: kill: %w", pid, err)
			}
		}
	}
}

// listOpenFiles returns the open files and working directories under dir, by smbd process. Their
// paths are relative to dir.
func (s *server) listOpenFiles(dir string) (map[int][]string, error) {
	_, group := s.pids()
	pids, err := listGroupProcesses(group, "smbd")
	if err != nil {
		return nil, err
	}
	files := make(map[int][]string)
	for _, pid := range pids {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range append(links, fmt.Sprintf("/proc/%d/cwd", pid)) {
			at, err := os.Readlink(link)
			// Reading the links of a process that has just exited also fails with a permission error.
			if errors.Is(err, fs.ErrPermission) {
				if isAlive, failed := isAliveInGroup(pid, group); failed != nil {
					return nil, failed
				} else if isAlive {
					return nil, fmt.Errorf("process %d of smbd: %w; give the server the capability CAP_SYS_PTRACE", pid, err)
				}
			}
			if name, isUnder := strings.CutPrefix(at+"/", dir+"/"); isUnder {
				files[pid] = append(files[pid], filepath.Clean(name))
			}
		}
	}
	return files, nil
}

// lockStatus is the output of smbstatus. It merges the handles of all versions of a file, and
// reports the ID of any one version.
type lockStatus struct {
	Version  string
	Sessions map[string]struct {
		Server   serverID `json:"server_id"`
		UID      int64
		Username string
		Machine  string `json:"remote_machine"`
	}
	Files map[string]struct {
		ServicePath string `json:"service_path"`
		Filename    string
		FileID      struct{ Inode int64 }
		Opens       map[string]struct {
			Server   serverID `json:"server_id"`
			Handle   uint64   `json:"share_file_id,string"`
			UID      int64
			OpenedAt string `json:"opened_at"`
			Access   struct {
				Write  bool `json:"WRITE_DATA"`
				Append bool `json:"APPEND_DATA"`
			} `json:"access_mask"`
		}
	} `json:"open_files"`
}

type serverID struct {
	PID int `json:"pid,string"`
}

func (s *server) readStatus(ctx context.Context) (status lockStatus, _ error) {
	s.mu.Lock()
	env := s.environment(s.domain) // smbstatus looks up the names of users.
	s.mu.Unlock()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "smbstatus", Args: []string{"--configfile=" + filepath.Join(s.dir, configFile), "--json"}, Env: env})
	if err != nil {
		return status, err
	}
	if err := json.Unmarshal(result.Stdout, &status); err != nil {
		return status, fmt.Errorf("smbstatus: %w", err)
	}
	return status, nil
}

// closeFilesUnder makes smbd close its clients' files and directories under dir.
func (s *server) closeFilesUnder(ctx context.Context, dir string) error {
	status, err := s.readStatus(ctx)
	if err != nil {
		return err
	}
	processes, err := s.listOpenFiles(dir)
	if err != nil {
		return err
	}
	var closing errgroup.Group
	for pid, names := range processes {
		closing.Go(func() error {
			var messages []message
			for _, name := range names {
				var stat syscall.Stat_t
				if err := syscall.Lstat(filepath.Join(dir, name), &stat); err != nil {
					return fmt.Errorf("open file %q: %w", name, err)
				}
				messages = append(messages, status.buildCloseMessages(pid, name, stat.Dev, stat.Ino)...)
			}
			return s.sendMessages(ctx, pid, messages...)
		})
	}
	return closing.Wait()
}

// buildCloseMessages returns a message for each handle of the process that may belong to the file.
// smbd ignores those whose handle has another device or inode, such as that of the live file.
func (l lockStatus) buildCloseMessages(pid int, name string, device, inode uint64) (messages []message) {
	for _, file := range l.Files {
		if !strings.EqualFold(file.Filename, name) && uint64(file.FileID.Inode) != inode {
			continue
		}
		for _, open := range file.Opens {
			if open.Server.PID == pid {
				messages = append(messages, l.encodeClose(device, inode, open.Handle)...)
			}
		}
	}
	return messages
}

// encodeClose returns the messages that close one handle.
func (l lockStatus) encodeClose(device, inode, handle uint64) []message {
	var id []byte
	for _, field := range []uint64{device, inode, 0, handle} {
		id = binary.LittleEndian.AppendUint64(id, field)
	}
	// Samba 4.17 reads a share mode entry (message_to_share_mode_entry). 4.22 ignores that because
	// of its size, and reads an oplock_break_message.
	messages := []message{{msgCloseFile, string(slices.Concat(make([]byte, 34), id, make([]byte, 10)))}}
	if !strings.HasPrefix(l.Version, "4.17.") {
		messages = append(messages, message{msgCloseFile, string(append(id, 0))})
	}
	return messages
}
