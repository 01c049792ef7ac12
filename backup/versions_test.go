package backup

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	//nolint:staticcheck // Restic's format requires it.
	"golang.org/x/crypto/poly1305"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// useNewRestic selects restic 0.18, which Debian 13 has.
func useNewRestic(t *testing.T) {
	cache, err := os.UserCacheDir()
	must(t, err)
	bin := filepath.Join(cache, "cairn/restic/bin")
	if _, err := os.Stat(bin + "/restic"); err != nil {
		t.Skip("needs restic 0.18, which .ci/run installs")
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

func withEachRestic(t *testing.T, test func(*testing.T)) {
	t.Run("installed", test)
	t.Run("0.18", func(t *testing.T) {
		useNewRestic(t)
		test(t)
	})
}

func (r *Repository) mustRun(t *testing.T, args ...string) []byte {
	t.Helper()
	output, err := r.runRestic(t.Context(), resticCmd{args: args})
	must(t, err)
	return output
}

func TestNativeUnchangedSnapshotStoresNothing(t *testing.T) {
	useNewRestic(t)
	r, disk := newRepository(t), disktest.Mount(t, disktest.Formatted(t, "btrfs"))
	disktest.Run(t, "btrfs", "subvolume", "create", disk+"/share")
	must(t, errors.Join(os.Mkdir(disk+"/share/dir", 0o700), os.WriteFile(disk+"/share/dir/file", []byte("text"), 0o600)))
	for day, name := range []string{"/first", "/second"} {
		disktest.Run(t, "btrfs", "subvolume", "snapshot", "-r", disk+"/share", disk+name)
		b, err := r.SaveFiles(t.Context(), newTestBackupMetadata(day+1), disk+name)
		if err != nil || (b.Stored == 0) != (day == 1) {
			t.Errorf("snapshot %s stored %d bytes: %v", name, b.Stored, err)
		}
	}
}

// newEncrypter returns a function that encrypts a file as restic does, with a nonce above 0.
func newEncrypter(t *testing.T, r *Repository) func(text []byte, nonce uint64) (id string, file []byte) {
	var key struct {
		MAC     struct{ K, R []byte }
		Encrypt []byte
	}
	must(t, json.Unmarshal(r.mustRun(t, "cat", "--no-lock", "masterkey"), &key))
	data, dataErr := aes.NewCipher(key.Encrypt)
	mac, err := aes.NewCipher(key.MAC.K)
	must(t, errors.Join(dataErr, err))
	return func(plain []byte, n uint64) (string, []byte) {
		nonce, text := binary.BigEndian.AppendUint64(make([]byte, 8), n), make([]byte, len(plain))
		cipher.NewCTR(data, nonce).XORKeyStream(text, plain)
		var sum [16]byte
		var macKey [32]byte
		copy(macKey[:], key.MAC.R)
		mac.Encrypt(macKey[16:], nonce)
		poly1305.Sum(&sum, text, &macKey)
		file := slices.Concat(nonce, text, sum[:])
		return fmt.Sprintf("%x", sha256.Sum256(file)), file
	}
}

// collideSnapshots encrypts two snapshots again, until their IDs have the same first eight digits.
func collideSnapshots(t *testing.T, r *Repository, saved [2]savedFiles) (prefix string) {
	texts := [2][]byte{r.mustRun(t, "cat", "snapshot", saved[0].id), r.mustRun(t, "cat", "snapshot", saved[1].id)}
	encrypt := newEncrypter(t, r)
	seen := make(map[string]uint64)
	for n := uint64(1); ; n++ {
		id, _ := encrypt(texts[n%2], n)
		other, isSeen := seen[shortID(id)]
		if seen[shortID(id)] = n; !isSeen || other%2 == n%2 {
			continue
		}
		for i, n := range []uint64{n, other} {
			id, file := encrypt(texts[n%2], n)
			must(t, errors.Join(os.Remove(saved[i].snapshot), os.WriteFile(r.Location+"/snapshots/"+id, file, 0o600)))
		}
		return shortID(id)
	}
}

func TestBackupsWithSameShortID(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		c := newCluster(t, "docs")
		first := c.backUp("docs")
		c.change("docs")
		prefix := collideSnapshots(t, c.r, [2]savedFiles{first, c.backUp("docs")})
		c.mustApply(&fsm.UpdateRepository{Node: "n1", State: *c.r.shared.row(), Forget: []string{first.id, c.r.shared.row().Known[1].ID}})
		all, err := c.r.List(t.Context())
		must(t, err)
		must(t, c.restore("docs", all[1].ID))
		if err := c.r.Delete(t.Context(), prefix); !strings.Contains(fmt.Sprint(err), "several IDs") {
			t.Errorf("deletion by the ambiguous ID: %v", err)
		}
		c.verify(cairn.VerifyStructure) // The first backup expires.
		c.verify(cairn.VerifyStructure)
		c.expectBackups(prefix)
		c.expectCondition("")
		must(t, c.restore("docs", prefix))
	})
}

func TestUnlockHangsUpNoOtherProgram(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		r := newRepository(t)
		holdLock(t, r)()
		other := exec.Command("sleep", "600")
		must(t, other.Start())
		host, hostErr := os.Hostname()
		text, err := json.Marshal(lock{Time: time.Now(), Host: host, PID: other.Process.Pid})
		id, file := newEncrypter(t, r)(text, 1)
		must(t, errors.Join(hostErr, err, os.WriteFile(r.Location+"/locks/"+id, file, 0o600)))
		_, err = r.removeDeadLocks(t.Context())
		must(t, errors.Join(err, other.Process.Kill()))
		_ = other.Wait() // The status below has the result.
		if signal := other.ProcessState.Sys().(syscall.WaitStatus).Signal(); signal != syscall.SIGKILL {
			t.Errorf("the other program got the signal %q", signal)
		}
		if locks, err := r.removeDeadLocks(t.Context()); err != nil || len(locks) > 0 {
			t.Errorf("after its end: %+v, %v", locks, err)
		}
	})
}
