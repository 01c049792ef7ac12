package identity

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
)

// Files in the identity directory, <data>/identity. The directory is created atomically by renaming
// <data>/identity.tmp.
const (
	fileIdentity  = "identity.json" // node and cluster names, and the cluster's keys unless fileKeys has them
	fileKeys      = "keys.json"     // the cluster's keys, in a locked directory
	fileLock      = "lock.json"     // exists if the directory is locked
	fileLocation  = "location.json" // the address at which the node last started
	fileCACert    = "ca.crt"
	fileCAKey     = "ca.key"    // empty on a witness
	fileSuccessor = "ca.next"   // certificate and key of the successor CA during a rotation
	fileNode      = "node.pem"  // the node's certificate and key
	fileAdmin     = "admin.pem" // first administrator's certificate and key; only on the node that created the cluster
	fileJoin      = "join.json" // token ID and key of a join in progress, retained for a retry
	fileRestore   = "restoring" // marks a restore in progress, whose Raft log is incomplete
)

func identityDir(dataDir string) string { return filepath.Join(dataDir, "identity") }

// identityRecord is the content of identity.json.
type identityRecord struct {
	Cluster    cairn.Cluster
	Node       cairn.NodeID
	Name       string
	GossipKey  []byte
	ClusterKey []byte
	Patience   int          `json:",omitempty"`
	Founder    *cairn.User  `json:",omitempty"`
	Peers      []string     `json:",omitempty"`
	Pools      []cairn.Pool `json:",omitempty"`
	IsWitness  bool         `json:",omitempty"`
	// HasKeysFile is set in place of the keys. Releases up to 0.5.0 then reject the file.
	HasKeysFile bool `json:",omitempty"`
}

// keysRecord is the content of keys.json.
type keysRecord struct{ GossipKey, ClusterKey []byte }

// Load is Open for a data directory that is not locked.
func Load(dataDir string) (*Identity, error) { return Open(dataDir, nil) }

// Open reads the identity in a data directory. It returns cairn.ErrNotFound if the node has neither
// created nor joined a cluster, and ErrLocked unless key is that of a locked directory.
func Open(dataDir string, key Key) (*Identity, error) {
	r, err := readIdentityRecord(dataDir)
	if err != nil {
		return nil, err
	}
	dir, i := identityDir(dataDir), r.newIdentity(dataDir)
	switch lock, err := readLock(dir); {
	case err != nil:
		return i, err
	case lock == nil:
		key = nil
	case !lock.Accepts(key):
		return i, fmt.Errorf("data directory %s: %w", dataDir, ErrLocked)
	}
	i.files = newSecretFiles(dir, key)
	err = i.loadKeys(r)
	if err == nil {
		err = i.loadCertificates()
	}
	if err == nil {
		err = i.loadKeyring()
	}
	if err != nil && !errors.Is(err, cairn.ErrCorrupt) && !errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%s: is damaged: %v: %w", dir, err, cairn.ErrCorrupt)
	}
	return i, err
}

func readIdentityRecord(dataDir string) (r identityRecord, _ error) {
	path := filepath.Join(identityDir(dataDir), fileIdentity)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, fmt.Errorf("data directory %s: has no identity; if this machine was a member, mount its disk; otherwise join a cluster with `cairn node join`, or create one with `cairn cluster init`: %w", dataDir, cairn.ErrNotFound)
	}
	if err != nil {
		return r, fmt.Errorf("data directory %s: %w", dataDir, err)
	}
	if err := json.Unmarshal(data, &r); err != nil {
		return r, fmt.Errorf("%s: %w: %w", path, err, cairn.ErrCorrupt)
	}
	return r, nil
}

func (r identityRecord) newIdentity(dataDir string) *Identity {
	return &Identity{
		Cluster: r.Cluster, Node: r.Node, Name: r.Name,
		Patience: r.Patience, Founder: r.Founder, Peers: r.Peers, Pools: r.Pools, IsWitness: r.IsWitness, dataDir: dataDir,
	}
}

func (i *Identity) loadKeys(r identityRecord) error {
	keys, name := keysRecord{GossipKey: r.GossipKey, ClusterKey: r.ClusterKey}, fileIdentity
	if r.HasKeysFile {
		name = fileKeys
		data, err := i.files.readSecret(name)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(data, &keys); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if len(keys.GossipKey) != KeyBytes || len(keys.ClusterKey) != KeyBytes && !r.IsWitness {
		return fmt.Errorf("%s: the keys have the wrong length: %w", i.files.path(name), cairn.ErrCorrupt)
	}
	i.GossipKey, i.ClusterKey = keys.GossipKey, keys.ClusterKey
	return nil
}

func (i *Identity) loadCertificates() error {
	trusted, err := loadAuthorities(i.files, i.Cluster.CAFingerprint)
	if err != nil {
		return err
	}
	i.authorities.Store(trusted)
	data, err := i.files.readSecret(fileNode)
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	block, rest := pem.Decode(data)
	if block == nil {
		return fmt.Errorf("%s: no PEM certificate: %w", i.files.path(fileNode), cairn.ErrCorrupt)
	}
	credential, err := i.verifyCredential(block.Bytes, rest)
	if err != nil {
		return err
	}
	i.credential.Store(credential)
	return nil
}

func loadAuthorities(f *secretFiles, fingerprint string) (*trustedCAs, error) {
	successor, err := loadSuccessorCA(f)
	if err != nil {
		return nil, err
	}
	// A crash interrupted promoteSuccessorCAFiles, so ca.crt and ca.key may belong to different
	// CAs.
	if successor != nil && successor.Fingerprint() == fingerprint {
		return &trustedCAs{current: successor}, nil
	}
	certPEM, err := os.ReadFile(f.path(fileCACert))
	if err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	keyPEM, err := f.readSecret(fileCAKey)
	if err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	current, err := ParseAuthority(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	if current.Fingerprint() != fingerprint {
		return nil, fmt.Errorf("%s: is the certificate authority of another cluster: %w", f.path(fileCACert), cairn.ErrCorrupt)
	}
	return &trustedCAs{current: current, next: successor}, nil
}

// stagingDir is a temporary directory that becomes the identity directory on commit.
type stagingDir struct {
	*secretFiles
	dataDir string
}

// openStagingDir opens the staging directory inside an unused data directory. It retains files from
// an earlier attempt, because a retried join needs the same key. With the output of an unlock
// command, it is locked from the start.
func openStagingDir(dataDir string, secret []byte) (*stagingDir, error) {
	switch i, err := Load(dataDir); {
	case err == nil || errors.Is(err, ErrLocked):
		return nil, fmt.Errorf("data directory %s: already belongs to node %s of cluster %s; start it with `cairn server`: %w", dataDir, i.Name, i.Cluster.Name, cairn.ErrExists)
	case !errors.Is(err, cairn.ErrNotFound):
		return nil, err
	}
	for _, other := range []string{"raft", "identity"} {
		if _, err := os.Lstat(filepath.Join(dataDir, other)); err == nil {
			return nil, fmt.Errorf("data directory %s: has %s from another node; use an empty directory: %w", dataDir, other, cairn.ErrExists)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("data directory %s: %w", dataDir, err)
		}
	}
	s := &stagingDir{dataDir: dataDir, secretFiles: newSecretFiles(identityDir(dataDir)+".tmp", nil)}
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	// failpoint: staged
	return s, s.useSecret(secret)
}

// commitStagingDir writes the remaining files and renames the staging directory. The node has an
// identity only after the rename.
func (i *Identity) commitStagingDir(s *stagingDir) error {
	known := i.authorities.Load()
	certPEM, keyPEM, err := known.current.EncodePEM()
	if err != nil {
		return err
	}
	credential := i.credential.Load()
	nodeKey, err := x509.MarshalPKCS8PrivateKey(credential.PrivateKey)
	if err != nil {
		return fmt.Errorf("private key: %w", err)
	}
	nodePEM := credentialPEM(credential.Certificate[0], pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: nodeKey}))
	if err := replaceFile(s.dir, fileCACert, certPEM); err != nil {
		return err
	}
	for _, file := range []struct {
		name string
		data []byte
	}{{fileCAKey, keyPEM}, {fileNode, nodePEM}} {
		if err := s.writeSecret(file.name, file.data); err != nil {
			return err
		}
	}
	if known.next != nil {
		certPEM, keyPEM, err := known.next.EncodePEM()
		if err != nil {
			return err
		}
		if err := s.writeSecret(fileSuccessor, append(certPEM, keyPEM...)); err != nil {
			return err
		}
	}
	if ring := i.Keyring(); len(ring) > 0 {
		if err := ring.store(s.secretFiles); err != nil {
			return err
		}
	}
	if err := i.writeIdentityFile(s.secretFiles, known.current.Fingerprint()); err != nil {
		return err
	}
	// failpoint: committing
	if err := os.Rename(s.dir, identityDir(s.dataDir)); err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	// failpoint: committed
	i.dataDir, i.files = s.dataDir, newSecretFiles(identityDir(s.dataDir), s.key)
	if err := syncDir(s.dataDir); err != nil {
		return err
	}
	// Delete these files only after the rename. An interrupted join has consumed its token and can
	// be retried only with the stored key. If a crash leaves the key file behind, it reveals
	// nothing that node.pem does not.
	for _, name := range []string{fileJoin, fileRestore} {
		if err := eraseFile(i.files.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("identity: %w", err)
		}
	}
	return nil
}

// writeIdentityFile writes identity.json, which names the current CA by its fingerprint. In a locked
// directory it first writes the keys to their own file, so that the rest stays readable.
func (i *Identity) writeIdentityFile(f *secretFiles, fingerprint string) error {
	r := identityRecord{
		Cluster: i.Cluster, Node: i.Node, Name: i.Name,
		Patience: i.Patience, Founder: i.Founder, Peers: i.Peers, Pools: i.Pools, IsWitness: i.IsWitness, HasKeysFile: f.isLocked(),
	}
	r.Cluster.CAFingerprint = fingerprint
	if !r.HasKeysFile {
		r.GossipKey, r.ClusterKey = i.GossipKey, i.ClusterKey
	}
	data, err := json.MarshalIndent(r, "", "\t")
	keys, keysErr := json.Marshal(keysRecord{GossipKey: i.GossipKey, ClusterKey: i.ClusterKey})
	if err := errors.Join(err, keysErr); err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	if !r.HasKeysFile {
		return f.writeSecret(fileIdentity, data)
	}
	if err := f.writeSecret(fileKeys, keys); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.replaceAndErase(fileIdentity, data)
}

// replaceFile atomically and durably replaces a file.
func replaceFile(dir, name string, data []byte) (err error) {
	path := filepath.Join(dir, name)
	temporary := path + ".tmp"
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	if _, err = file.Write(data); err == nil {
		err = file.Sync()
	}
	if closeErr := file.Close(); err == nil {
		err = closeErr
	}
	// failpoint: file-written
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	// failpoint: file-renamed
	return syncDir(dir)
}

func syncDir(dir string) error {
	handle, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	err = handle.Sync()
	if closeErr := handle.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("identity: sync %s: %w", dir, err)
	}
	return nil
}
