package client

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/invisible"
)

// Config holds the addresses of a cluster and the client's credentials.
type Config struct {
	// Addresses lists nodes of the cluster as host:port. One reachable node is enough.
	Addresses []string
	// Project is the default for requests that name none. If it is empty, the server chooses.
	Project string
	// CA is the cluster's CA certificate. Certificate and Key belong to the user. All are
	// PEM-encoded.
	CA, Certificate, Key []byte

	// The following fields are not part of the configuration file.

	// FixedAddresses restricts the client to Addresses, even if it learns of other nodes.
	FixedAddresses bool
	// CacheDir stores the learned nodes for later processes, unless FixedAddresses is set. Clients
	// of any clusters can share it. If it is empty or not writable, they are kept only in memory.
	CacheDir string
	// Metadata is sent with every call.
	Metadata map[string]string
}

// configFile is the TOML form of Config.
type configFile struct {
	Addresses   []string `toml:"addresses"`
	Project     string   `toml:"project"`
	CA          string   `toml:"ca"`
	Certificate string   `toml:"certificate"`
	Key         string   `toml:"key"`
}

// LoadConfig reads a client configuration from a TOML file. An unknown key is an error that
// includes the line number. A missing file is fs.ErrNotExist.
func LoadConfig(path string) (Config, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Config{}, fmt.Errorf("client configuration: %w", err)
	}
	cfg, err := ParseConfig(data)
	if err != nil {
		return Config{}, fmt.Errorf("client configuration %s: %w", path, err)
	}
	return cfg, nil
}

// ParseConfig parses a configuration in the format that Config.TOML writes.
func ParseConfig(data []byte) (Config, error) {
	text, err := DecodeText(data)
	if err != nil {
		return Config{}, err
	}
	var f configFile
	decode := func(text []byte) error {
		return toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields().Decode(&f)
	}
	if err := decode(text); err != nil {
		if line, cause := invisible.FindCause(text, decode); cause != nil {
			return Config{}, fmt.Errorf("line %d: %w", line, cause)
		}
		return Config{}, formatTOMLError(err)
	}
	return Config{Addresses: f.Addresses, Project: f.Project, CA: []byte(f.CA), Certificate: []byte(f.Certificate), Key: []byte(f.Key)}, nil
}

// DecodeText converts the contents of a text file to UTF-8. Windows editors add a byte-order mark
// and may write UTF-16.
func DecodeText(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(encoding.Nop.NewDecoder()), data)
	if err != nil {
		return nil, fmt.Errorf("is not text: %w: %w", err, cairn.ErrInvalid)
	}
	return text, nil
}

// formatTOMLError converts a decoder error to a single line with the line number.
func formatTOMLError(err error) error {
	var unknown *toml.StrictMissingError
	if errors.As(err, &unknown) && len(unknown.Errors) > 0 {
		row, _ := unknown.Errors[0].Position()
		return fmt.Errorf("line %d: unknown key %q: %w", row, strings.Join(unknown.Errors[0].Key(), "."), cairn.ErrInvalid)
	}
	var decodeErr *toml.DecodeError
	if errors.As(err, &decodeErr) {
		row, _ := decodeErr.Position()
		if key := strings.Join(decodeErr.Key(), "."); key == "addresses" {
			return fmt.Errorf("line %d: addresses: want a list in quotes, such as [\"10.0.0.1:7450\"]: %w", row, cairn.ErrInvalid)
		} else if key != "" && strings.HasPrefix(decodeErr.Error(), "toml: cannot ") {
			return fmt.Errorf("line %d: %s: want text in quotes: %w", row, key, cairn.ErrInvalid)
		}
		return fmt.Errorf("line %d: %s: %w", row, strings.TrimPrefix(decodeErr.Error(), "toml: "), cairn.ErrInvalid)
	}
	return fmt.Errorf("%s: %w", strings.Join(strings.Fields(err.Error()), " "), cairn.ErrInvalid)
}

// TOML returns the configuration in the format that LoadConfig reads. The result contains a private
// key, so only its owner should be able to read the file.
func (c Config) TOML() []byte {
	var b strings.Builder
	quoted := make([]string, len(c.Addresses))
	for i, address := range c.Addresses {
		quoted[i] = strconv.Quote(address)
	}
	fmt.Fprintf(&b, "addresses = [%s]\n", strings.Join(quoted, ", "))
	if c.Project != "" {
		fmt.Fprintf(&b, "project = %s\n", strconv.Quote(c.Project))
	}
	for _, block := range []struct {
		key string
		pem []byte
	}{{"ca", c.CA}, {"certificate", c.Certificate}, {"key", c.Key}} {
		fmt.Fprintf(&b, "%s = '''\n%s'''\n", block.key, block.pem)
	}
	return []byte(b.String())
}

func (c Config) validate() error {
	if len(c.Addresses) == 0 {
		return fmt.Errorf("client: no addresses; name at least one node of the cluster: %w", cairn.ErrInvalid)
	}
	for _, address := range c.Addresses {
		if err := checkAddress(address); err != nil {
			return err
		}
	}
	return nil
}

// NewKeyAndCSR generates a user's private key (PEM) and a certificate signing request (DER) for
// UserService.CreateUser. The key never leaves this machine.
func NewKeyAndCSR(name string) (keyPEM, csrDER []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("key of user %s: %w", name, err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("key of user %s: %w", name, err)
	}
	csrDER, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
	if err != nil {
		return nil, nil, fmt.Errorf("certificate signing request of user %s: %w", name, err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), csrDER, nil
}
