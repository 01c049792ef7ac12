package identity

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/cairn-storage/cairn"
)

const testSecret, testPassphrase = "the output of the command", "the recovery passphrase"

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readTestSecret() ([]byte, error) { return []byte(testSecret), nil }

// newCheapRecoveryKey is NewRecoveryKey without the cost of each attempt.
func newCheapRecoveryKey(t *testing.T, passphrase string) cairn.RecoveryKey {
	t.Helper()
	private, err := age.GenerateX25519Identity()
	mustSucceed(t, err)
	recipient, err := age.NewScryptRecipient(passphrase)
	mustSucceed(t, err)
	recipient.SetWorkFactor(1)
	sealed, err := encryptAge([]byte(private.String()), recipient)
	mustSucceed(t, err)
	return cairn.RecoveryKey{Public: private.Recipient().String(), Sealed: base64.StdEncoding.EncodeToString(sealed)}
}

// newFullIdentity returns an identity that has every kind of secret file.
func newFullIdentity(t *testing.T) *Identity {
	t.Helper()
	id, err := Bootstrap(t.TempDir(), "n1", "demo", []string{"127.0.0.1"}, 1, time.Now())
	mustSucceed(t, err)
	next, err := NewSuccessor("demo", time.Now())
	mustSucceed(t, err)
	mustSucceed(t, errors.Join(id.TrustSuccessorCA(next), id.AddWrappingKeys(Keyring{NewWrappingKey("")}, "", nil)))
	return id
}

func newLockedIdentity(t *testing.T) *Identity {
	t.Helper()
	id := newFullIdentity(t)
	mustSucceed(t, id.Lock(newCheapRecoveryKey(t, testPassphrase), readTestSecret))
	return id
}

// restart opens a data directory as a server does, and checks that the passphrase gives the same key.
func restart(t *testing.T, dataDir string) *Identity {
	t.Helper()
	lock, err := ReadLock(dataDir)
	mustSucceed(t, err)
	var key Key
	if lock != nil {
		key, err = lock.OpenWithSecret([]byte(testSecret))
		mustSucceed(t, err)
		if recovered, err := lock.OpenWithPassphrase(testPassphrase); !bytes.Equal(recovered, key) {
			t.Fatalf("the passphrase does not give the key: %v", err)
		}
	}
	id, err := Open(dataDir, key)
	mustSucceed(t, err)
	return id
}

func listKeys(t *testing.T, id *Identity) []any {
	t.Helper()
	_, authorities, err := id.EncodeAuthorities()
	mustSucceed(t, err)
	admin, err := OpenAdmin(id.dataDir, id.files.key)
	mustSucceed(t, err)
	return []any{id.Node, id.GossipKey, id.ClusterKey, id.Keyring(), authorities, id.Credential().Certificate, admin.KeyPEM}
}

// findPlainKeys returns the files below dir that have a private key, or one of id's keys.
func findPlainKeys(t *testing.T, dir string, id *Identity) (files []string) {
	t.Helper()
	encode := func(key []byte) []byte { return base64.StdEncoding.AppendEncode(nil, key) }
	keys := [][]byte{[]byte("PRIVATE KEY"), encode([]byte("-----BEGIN PRIVATE")), []byte(testSecret), encode(id.GossipKey), encode(id.ClusterKey)}
	for _, key := range id.Keyring() {
		keys = append(keys, encode(key.Secret))
	}
	mustSucceed(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Contains(data, key) }) {
			files = append(files, entry.Name())
		}
		return err
	}))
	return files
}

// linkFiles returns a directory that shows what happens to the blocks of the present files.
func linkFiles(t *testing.T, id *Identity) string {
	t.Helper()
	dir := t.TempDir()
	names, err := id.files.listFiles()
	mustSucceed(t, err)
	for _, name := range names {
		mustSucceed(t, os.Link(id.files.path(name), filepath.Join(dir, name)))
	}
	return dir
}

// failAtStep makes the disk fail from a step on. A call has a step before it and one after it. A
// replacement has one more before its rename, and an erasure one before its removal.
func failAtStep(id *Identity, step int) (repair func()) {
	working := id.files.disk
	run := func(parts ...func() error) error {
		for _, part := range append(parts, func() error { return nil }) {
			if step--; step < 0 {
				return syscall.ENOSPC
			}
			if err := part(); err != nil {
				return err
			}
		}
		return nil
	}
	id.files.disk = disk{
		replace: func(dir, name string, data []byte) error {
			return run(func() error { return os.WriteFile(filepath.Join(dir, name+".tmp"), data, 0o600) }, func() error { return working.replace(dir, name, data) })
		},
		link: func(path, second string) error { return run(func() error { return working.link(path, second) }) },
		erase: func(path string) error {
			return run(func() error { return os.WriteFile(path, []byte{0}, 0o600) }, func() error { return working.erase(path) })
		},
	}
	return func() { id.files.disk = working }
}

func TestLockingSurvivesEveryStep(t *testing.T) {
	recovery := newCheapRecoveryKey(t, testPassphrase)
	for name, isKilled := range map[string]bool{"kill": true, "full disk": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for step, isComplete := 0, false; !isComplete; step++ {
				id := newFullIdentity(t)
				want, blocks := listKeys(t, id), linkFiles(t, id)
				if plain := findPlainKeys(t, blocks, id); len(plain) != 6 {
					t.Fatalf("before the lock, the search finds only %q", plain)
				}
				repair := failAtStep(id, step)
				isComplete = id.Lock(recovery, readTestSecret) == nil
				restarted := restart(t, id.dataDir)
				if repair(); !reflect.DeepEqual(listKeys(t, restarted), want) {
					t.Fatalf("step %d: the keys have changed", step)
				}
				if isKilled {
					id = restarted
				}
				mustSucceed(t, id.Lock(recovery, readTestSecret))
				if !reflect.DeepEqual(listKeys(t, restart(t, id.dataDir)), want) {
					t.Fatalf("step %d: the retry has changed the keys", step)
				}
				if plain, old := findPlainKeys(t, id.dataDir, id), findPlainKeys(t, blocks, id); len(plain)+len(old) > 0 {
					t.Fatalf("step %d: keys remain in %q, and in the former blocks of %q", step, plain, old)
				}
				if isComplete && step < 50 {
					t.Errorf("the lock has only %d steps", step)
				}
			}
		})
	}
}

func TestReplacingASlotSurvivesEveryStep(t *testing.T) {
	const replacement = "what replaces the old one"
	recovery := newCheapRecoveryKey(t, replacement)
	for name, test := range map[string]struct {
		old     string
		replace func(*Identity) error
		open    func(*Lock, string) (Key, error)
	}{
		"secret":     {testSecret, func(id *Identity) error { return id.Rebind([]byte(replacement), recovery) }, func(l *Lock, text string) (Key, error) { return l.OpenWithSecret([]byte(text)) }},
		"passphrase": {testPassphrase, func(id *Identity) error { return id.Lock(recovery, nil) }, (*Lock).OpenWithPassphrase},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opens := func(dir, text string) bool {
				lock, err := readLock(dir)
				if err == nil {
					_, err = test.open(lock, text)
				}
				return err == nil
			}
			for step, isComplete := 0, false; !isComplete; step++ {
				id := newLockedIdentity(t)
				dir, blocks, repair := id.files.dir, linkFiles(t, id), failAtStep(id, step)
				isComplete = test.replace(id) == nil
				if repair(); opens(dir, test.old) == opens(dir, replacement) {
					t.Fatalf("step %d: want that exactly one of both opens the lock", step)
				}
				if mustSucceed(t, test.replace(id)); !opens(dir, replacement) || opens(dir, test.old) || opens(blocks, test.old) {
					t.Fatalf("step %d: after the retry, want that only the new one opens the lock", step)
				}
			}
		})
	}
}

func TestLockRejectsWrongSecrets(t *testing.T) {
	id := newFullIdentity(t)
	recovery, err := NewRecoveryKey(testPassphrase)
	mustSucceed(t, err)
	if err := id.Lock(recovery, func() ([]byte, error) { return nil, nil }); !errors.Is(err, ErrNoUnlockCommand) {
		t.Errorf("lock without a secret: %v", err)
	}
	if err := id.Rebind([]byte(testSecret), recovery); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("rebind before the lock: %v", err)
	}
	mustSucceed(t, errors.Join(CheckPassphrase(recovery, testPassphrase), id.Lock(newCheapRecoveryKey(t, testPassphrase), readTestSecret)))
	lock, err := ReadLock(id.dataDir)
	mustSucceed(t, err)
	for _, wrong := range []string{"", testSecret + "x", testPassphrase[1:], "The" + testPassphrase[3:]} {
		if _, err := lock.OpenWithSecret([]byte(wrong)); !errors.Is(err, ErrWrongSecret) {
			t.Errorf("secret %q: %v", wrong, err)
		}
		if _, err := lock.OpenWithPassphrase(wrong); !errors.Is(err, ErrWrongPassphrase) {
			t.Errorf("passphrase %q: %v", wrong, err)
		}
	}
	// Nodes would encrypt for a key that the passphrase does not open.
	if err := CheckPassphrase(cairn.RecoveryKey{Public: recovery.Public, Sealed: lock.Recovery.Sealed}, testPassphrase); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("parts of two keys: %v", err)
	}
}

func TestDirectoryWithoutItsKeyIsNeverEmpty(t *testing.T) {
	remove := func(name string) func(*secretFiles) error {
		return func(f *secretFiles) error { return os.Remove(f.path(name)) }
	}
	write := func(name, text string) func(*secretFiles) error {
		return func(f *secretFiles) error { return os.WriteFile(f.path(name), []byte(text), 0o600) }
	}
	for name, test := range map[string]struct {
		damage func(*secretFiles) error
		want   error
	}{
		"no key":                  {func(f *secretFiles) error { f.key = nil; return nil }, ErrLocked},
		"wrong key":               {func(f *secretFiles) error { f.key[0]++; return nil }, ErrLocked},
		"no lock":                 {remove(fileLock), cairn.ErrCorrupt},
		"empty lock":              {write(fileLock, ""), cairn.ErrCorrupt},
		"newer lock":              {write(fileLock, `{"Version":2}`), cairn.ErrUpgrade},
		"no keys":                 {remove(fileKeys), cairn.ErrCorrupt},
		"truncated wrapping keys": {write(fileKeyring, encryptedHeader), cairn.ErrCorrupt},
		"renamed file":            {func(f *secretFiles) error { return os.Rename(f.path(fileSuccessor), f.path(fileKeyring)) }, cairn.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			id := newLockedIdentity(t)
			mustSucceed(t, test.damage(id.files))
			if _, err := Open(id.dataDir, id.files.key); !errors.Is(err, test.want) || errors.Is(err, cairn.ErrNotFound) {
				t.Errorf("got %v, want %v", err, test.want)
			}
			if _, err := Bootstrap(id.dataDir, "n1", "demo", nil, 1, time.Now()); err == nil {
				t.Error("a new cluster has replaced the identity")
			}
			if _, err := NewLockedCandidate(id.dataDir, Token{ID: "t1"}, nil, []byte(testSecret)); err == nil {
				t.Error("a join has replaced the identity")
			}
		})
	}
}

func TestRebindReplacesLostLock(t *testing.T) {
	id := newLockedIdentity(t)
	mustSucceed(t, os.Remove(id.files.path(fileLock)))
	if err := id.CheckLockFile(); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("check: %v", err)
	}
	mustSucceed(t, id.Rebind([]byte(testSecret), newCheapRecoveryKey(t, testPassphrase)))
	restart(t, id.dataDir)
}

func TestRotationsOfLockedNodeStoreNoPlainKey(t *testing.T) {
	id := newLockedIdentity(t)
	next, wrapping := id.Successor(), NewWrappingKey(id.Keyring()[0].ID())
	third, err := NewSuccessor("demo", time.Now())
	mustSucceed(t, err)
	for i, step := range []func() error{
		func() error { return id.RenewWithSuccessorCA([]string{"127.0.0.1"}, time.Now()) },
		func() error { return id.CommitAuthority(next.Fingerprint()) },
		func() error { return id.TrustSuccessorCA(third) },
		func() error { return id.AddWrappingKeys(Keyring{wrapping}, "", nil) },
		func() error { return id.DestroyWrappingKeys(wrapping.ID(), nil) },
	} {
		mustSucceed(t, step())
		if plain := findPlainKeys(t, id.dataDir, id); len(plain) > 0 || !reflect.DeepEqual(listKeys(t, restart(t, id.dataDir)), listKeys(t, id)) {
			t.Fatalf("step %d: a restart changes the keys, or %q have plain ones", i, plain)
		}
	}
}

func TestJoinFollowsTheClustersLock(t *testing.T) {
	founder, locked := newFullIdentity(t), newCheapRecoveryKey(t, testPassphrase)
	token := Token{ID: "t1", Cluster: founder.Cluster.ID, Fingerprint: founder.Cluster.CAFingerprint, Node: "x", Name: "n2"}
	for name, test := range map[string]struct {
		attempts []string // the secret of each; only the last one gets a response
		recovery cairn.RecoveryKey
		want     error
	}{
		"locked":                         {[]string{testSecret}, locked, nil},
		"locked, with a retry":           {[]string{testSecret, testSecret}, locked, nil},
		"locked, and a command is added": {[]string{"", testSecret}, locked, nil},
		"locked, and the secret changes": {[]string{"another secret", testSecret}, locked, nil},
		"locked, without a command":      {[]string{""}, locked, ErrNoUnlockCommand},
		"not locked":                     {[]string{testSecret}, cairn.RecoveryKey{}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			var candidate *Candidate
			for _, secret := range test.attempts {
				var err error
				candidate, err = NewLockedCandidate(dir, token, []string{"h"}, []byte(secret))
				if mustSucceed(t, err); secret != "" && len(findPlainKeys(t, dir, founder)) > 0 {
					t.Error("the candidate has stored a plain key")
				}
			}
			der, err := founder.Authority().SignNode(candidate.Request, token.Node, 0, time.Now())
			mustSucceed(t, err)
			certPEM, keyPEM, err := founder.EncodeAuthorities()
			mustSucceed(t, err)
			_, err = candidate.Accept(Grant{
				Cluster: founder.Cluster, Certificate: der, AuthorityPEM: certPEM, SignerPEM: keyPEM, GossipKey: founder.GossipKey, ClusterKey: founder.ClusterKey, Recovery: test.recovery,
			})
			if !errors.Is(err, test.want) {
				t.Fatalf("got %v, want %v", err, test.want)
			}
			if err != nil {
				mustSucceed(t, candidate.Discard())
			} else if id := restart(t, dir); !bytes.Equal(id.ClusterKey, founder.ClusterKey) {
				t.Error("the node has another key than the cluster")
			}
			if plain := findPlainKeys(t, dir, founder); (len(plain) == 0) != (test.recovery == locked) {
				t.Errorf("files with plain keys: %q", plain)
			}
		})
	}
}

// TestLockFormatIsFrozen reads files of the first release with locks. They never change.
func TestLockFormatIsFrozen(t *testing.T) {
	const dir = "testdata/locked-v1"
	lock, err := readLock(dir)
	mustSucceed(t, err)
	key, err := lock.OpenWithSecret([]byte(testSecret))
	mustSucceed(t, err)
	if recovered, err := lock.OpenWithPassphrase(testPassphrase); !bytes.Equal(recovered, key) {
		t.Errorf("the passphrase does not give the key: %v", err)
	}
	id := &Identity{files: newSecretFiles(dir, key)}
	mustSucceed(t, id.loadKeys(identityRecord{HasKeysFile: true}))
	if got := fmt.Sprintf("%.4s %.4s", id.GossipKey, id.ClusterKey); got != "gggg cccc" {
		t.Errorf("the keys start with %q", got)
	}
}
