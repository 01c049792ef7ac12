package directory

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"

	"github.com/cairn-storage/cairn"
)

const (
	// maxSecret limits each of the three secrets of an identity, whose encoding thus has less than
	// 32 KiB.
	maxSecret = 7 << 10
	// maxDatabase limits the uncompressed size of secrets.tdb, which is mostly padding.
	maxDatabase = 8 << 20
)

// identity holds everything that a server needs to use its accounts on another node.
type identity struct {
	Domain   account `json:"domain,omitzero"`
	Kerberos account `json:"kerberos,omitzero"`
}

// account is a machine account or a service principal. The zero value means none.
type account struct {
	Realm     string `json:"realm"`
	Workgroup string `json:"workgroup,omitempty"`
	Secrets   []byte `json:"secrets,omitempty"` // Samba's secrets.tdb after the join, compressed
	Keytab    []byte `json:"keytab,omitempty"`
}

func (a account) belongsTo(s *Service) bool { return s != nil && a.Realm != "" && a.Realm == s.realm() }

func (id identity) isEmpty() bool { return id.Domain.Realm == "" && id.Kerberos.Realm == "" }

func (id identity) encode() ([]byte, error) {
	if id.isEmpty() {
		return nil, nil
	}
	return json.Marshal(id)
}

func decodeIdentity(data []byte) (id identity, err error) {
	// The decoder's error is dropped, because it may quote a secret.
	if len(data) > 0 && json.Unmarshal(data, &id) != nil {
		return identity{}, failf(cairn.ErrCorrupt, "the server's stored identity is corrupt")
	}
	return id, nil
}

func compress(data []byte) ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, err := w.Write(data)
	if err = joinErrors(err, w.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), checkSecretSize(out.Bytes())
}

func decompress(data []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, maxDatabase))
	}
	if err != nil {
		return nil, fmt.Errorf("stored machine secrets: %w", err)
	}
	return data, nil
}

func checkSecretSize(data []byte) error {
	if len(data) == 0 || len(data) > maxSecret {
		return fmt.Errorf("the account's keys have %d bytes; want 1 to %d", len(data), maxSecret)
	}
	return nil
}
