package identity

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
)

// LoadAdmin reads the first administrator's certificate, which is stored only on the node that
// created the cluster. Other nodes return cairn.ErrNotFound. The certificate is committed together
// with the identity, so a crash cannot leave a cluster without an administrator.
func LoadAdmin(dataDir string) (Bundle, error) {
	return OpenAdmin(dataDir, nil)
}

// OpenAdmin is LoadAdmin for a data directory that may be locked.
func OpenAdmin(dataDir string, key Key) (Bundle, error) {
	switch lock, err := ReadLock(dataDir); {
	case err != nil:
		return Bundle{}, err
	case lock != nil && !lock.Accepts(key):
		return Bundle{}, fmt.Errorf("data directory %s: %w", dataDir, ErrLocked)
	}
	return readAdmin(dataDir, newSecretFiles(identityDir(dataDir), key))
}

// HasAdmin reports whether a data directory is known to have an administrator's certificate.
func HasAdmin(dataDir string) bool {
	_, err := os.Lstat(filepath.Join(identityDir(dataDir), fileAdmin))
	return err == nil
}

func readAdmin(dataDir string, f *secretFiles) (Bundle, error) {
	path := f.path(fileAdmin)
	data, err := f.readSecret(fileAdmin)
	if errors.Is(err, fs.ErrNotExist) {
		return Bundle{}, fmt.Errorf("data directory %s: has no administrator's certificate, because the cluster was created on another node: %w", dataDir, cairn.ErrNotFound)
	}
	if err != nil {
		return Bundle{}, fmt.Errorf("identity: %w", err)
	}
	var blocks [3][]byte // certificate, key and CA, in the order of Bundle.PEM
	for i := range blocks {
		block, rest := pem.Decode(data)
		if block == nil {
			return Bundle{}, fmt.Errorf("%s: has only %d of 3 parts: %w", path, i, cairn.ErrCorrupt)
		}
		blocks[i], data = pem.EncodeToMemory(block), rest
	}
	return Bundle{User: adminName, CertificatePEM: blocks[0], KeyPEM: blocks[1], AuthorityPEM: blocks[2]}, nil
}

// signAdminCertAgain re-signs the first administrator's certificate with the given CA, if this node
// stores it.
func (i *Identity) signAdminCertAgain(authority *Authority) error {
	admin, err := readAdmin(i.dataDir, i.files)
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	old, _, err := parseNextCertificate(admin.CertificatePEM)
	if err != nil {
		return fmt.Errorf("certificate of the administrator: %w", err)
	}
	der, err := authority.SignAgain(old)
	if err != nil {
		return err
	}
	admin.CertificatePEM, admin.AuthorityPEM = EncodeCertificate(der), EncodeCertificate(authority.Certificate.Raw)
	return i.files.writeSecret(fileAdmin, admin.PEM())
}
