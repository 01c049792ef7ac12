package identity

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// NodeTTL is the lifetime of a node certificate. The node renews it after a third of that time.
	NodeTTL = 365 * 24 * time.Hour
	// backdate is subtracted from NotBefore. It exceeds the clock skew that joining tolerates.
	backdate = 5 * time.Minute
	// authorityStart is 1980 in Unix seconds. The certificates of the CA and of users are valid from
	// then, because nothing replaces one that was issued while the clock was ahead.
	authorityStart = 315532800

	pemCertificate = "CERTIFICATE"
	pemKey         = "PRIVATE KEY"
	pemSecret      = "CAIRN SECRET"
)

// Authority is the certificate authority (CA) of one cluster.
type Authority struct {
	Certificate *x509.Certificate
	key         *ecdsa.PrivateKey // nil on a witness
	// secret is the key from which console sessions and passwords are derived; see Identity.Secret.
	// It is empty for a cluster's first CA.
	secret []byte
}

// NewAuthority creates the CA of a new cluster.
func NewAuthority(cluster string, now time.Time) (*Authority, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: "Cairn cluster " + cluster},
		NotBefore:             time.Unix(min(authorityStart, now.Add(-backdate).Unix()), 0),
		NotAfter:              now.Add(cairn.AuthorityLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("certificate authority: %w", err)
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("certificate authority: %w", err)
	}
	return &Authority{Certificate: certificate, key: key}, nil
}

// NewSuccessor creates a CA to replace the cluster's current one.
func NewSuccessor(cluster string, now time.Time) (*Authority, error) {
	a, err := NewAuthority(cluster, now)
	if err != nil {
		return nil, err
	}
	a.secret, err = NewSecret()
	return a, err
}

// ParseAuthority parses the output of EncodePEM. Without a key, the result can only verify.
func ParseAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	all, err := parseAuthorities(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

// parseAuthorities parses the output of EncodeAuthorities. On success it returns at least one CA.
func parseAuthorities(certPEM, keyPEM []byte) (all []*Authority, err error) {
	hasKeys := len(keyPEM) > 0
	for first := true; first || len(certPEM) > 0; first = false {
		a := &Authority{}
		if a.Certificate, certPEM, err = parseNextCertificate(certPEM); err != nil {
			return nil, fmt.Errorf("certificate authority: %w", err)
		}
		if all = append(all, a); !hasKeys {
			continue
		}
		if a.key, keyPEM, err = parseNextKey(keyPEM); err != nil {
			return nil, fmt.Errorf("certificate authority: %w", err)
		}
		if !a.key.PublicKey.Equal(a.Certificate.PublicKey) {
			return nil, fmt.Errorf("certificate authority: its key does not match its certificate: %w", cairn.ErrCorrupt)
		}
		if block, rest := pem.Decode(keyPEM); block != nil && block.Type == pemSecret {
			a.secret, keyPEM = block.Bytes, rest
		}
	}
	return all, nil
}

// EncodePEM returns the CA's certificate and its private key as PEM. The key is followed by the
// CA's secret, if it has one.
func (a *Authority) EncodePEM() (certPEM, keyPEM []byte, err error) {
	if a.key == nil {
		return EncodeCertificate(a.Certificate.Raw), nil, nil
	}
	keyPEM, err = encodeKey(a.key)
	if err != nil {
		return nil, nil, err
	}
	if len(a.secret) > 0 {
		keyPEM = append(keyPEM, pem.EncodeToMemory(&pem.Block{Type: pemSecret, Bytes: a.secret})...)
	}
	return EncodeCertificate(a.Certificate.Raw), keyPEM, nil
}

// Fingerprint returns the lower-case hex SHA-256 of a DER certificate. A join token pins the CA's
// fingerprint.
func Fingerprint(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// Fingerprint returns the fingerprint of the CA's certificate.
func (a *Authority) Fingerprint() string { return Fingerprint(a.Certificate.Raw) }

// SignNode issues a node certificate for the public key in a certificate request. It copies the
// hosts from the request, but takes the subject only from its arguments.
func (a *Authority) SignNode(csrDER []byte, node cairn.NodeID, incarnation int64, now time.Time) ([]byte, error) {
	request, err := parseRequest(csrDER)
	if err != nil {
		return nil, err
	}
	template := newLeafTemplate(Subject{Kind: SubjectNode, Name: string(node), Incarnation: incarnation}, now, NodeTTL)
	template.DNSNames, template.IPAddresses = request.DNSNames, request.IPAddresses
	template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	if template.SerialNumber, err = newSerial(); err != nil {
		return nil, err
	}
	return a.signRequest(template, request)
}

// SignUser issues a client certificate for the public key in a user's certificate request. The
// first 16 bytes of serial determine the serial number, so that a retried request gets the same
// one.
func (a *Authority) SignUser(csrDER []byte, user string, serial []byte, ttl time.Duration, now time.Time) ([]byte, error) {
	request, err := parseRequest(csrDER)
	if err != nil {
		return nil, err
	}
	template := newLeafTemplate(Subject{Kind: SubjectUser, Name: user}, now, ttl)
	if start := a.Certificate.NotBefore; start.Before(template.NotBefore) {
		template.NotBefore = start
	}
	template.SerialNumber = new(big.Int).SetBytes(serial[:16])
	template.SerialNumber.SetBit(template.SerialNumber, 127, 0) // Keep the serial number positive in DER and nonzero.
	template.SerialNumber.SetBit(template.SerialNumber, 126, 1)
	return a.signRequest(template, request)
}

func (a *Authority) signRequest(template *x509.Certificate, request *x509.CertificateRequest) ([]byte, error) {
	if a.key == nil {
		return nil, fmt.Errorf("certificate of %s: a witness cannot sign it: %w", template.Subject.CommonName, cairn.ErrUnavailable)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Certificate, request.PublicKey, a.key)
	if err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", template.Subject.CommonName, err)
	}
	return der, nil
}

// SignAgain re-signs a user certificate issued by another CA of the cluster. The key, serial number
// and validity period are unchanged, so the holder of the old certificate gains nothing new.
func (a *Authority) SignAgain(old *x509.Certificate) ([]byte, error) {
	template := &x509.Certificate{
		SerialNumber: old.SerialNumber, Subject: old.Subject, URIs: old.URIs, NotBefore: old.NotBefore, NotAfter: old.NotAfter,
		KeyUsage: old.KeyUsage, ExtKeyUsage: old.ExtKeyUsage,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Certificate, old.PublicKey, a.key)
	if err != nil {
		return nil, fmt.Errorf("certificate of %s: %w", old.Subject.CommonName, err)
	}
	return der, nil
}

func newLeafTemplate(subject Subject, now time.Time, ttl time.Duration) *x509.Certificate {
	return &x509.Certificate{
		Subject:     pkix.Name{CommonName: subject.String()},
		URIs:        []*url.URL{subject.url()},
		NotBefore:   now.Add(-backdate),
		NotAfter:    now.Add(ttl),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
}

// NewRequest creates a private key and a certificate request for it. hosts lists the machine's DNS
// names and IP addresses, without ports.
func NewRequest(hosts []string) (csrDER, keyPEM []byte, err error) {
	key, err := newKey()
	if err != nil {
		return nil, nil, err
	}
	if keyPEM, err = encodeKey(key); err != nil {
		return nil, nil, err
	}
	csrDER, err = RequestFor(keyPEM, hosts)
	return csrDER, keyPEM, err
}

// Hosts returns a certificate's DNS names and IP addresses in the form that NewRequest takes.
func Hosts(certificate *x509.Certificate) []string {
	hosts := slices.Clone(certificate.DNSNames)
	for _, ip := range certificate.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// RequestFor creates a certificate request for an existing key, as a retried join requires.
func RequestFor(keyPEM []byte, hosts []string) ([]byte, error) {
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, err
	}
	template := &x509.CertificateRequest{}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	if err != nil {
		return nil, fmt.Errorf("certificate request: %w", err)
	}
	return der, nil
}

// KeyHash returns the SHA-256 of the public key in a certificate request. It identifies the machine
// that consumed a join token.
func KeyHash(csrDER []byte) ([]byte, error) {
	request, err := parseRequest(csrDER)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(request.RawSubjectPublicKeyInfo)
	return sum[:], nil
}

func parseRequest(der []byte) (*x509.CertificateRequest, error) {
	request, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("certificate request: %w: %w", err, cairn.ErrInvalid)
	}
	if err := request.CheckSignature(); err != nil {
		return nil, fmt.Errorf("certificate request: %w: %w", err, cairn.ErrInvalid)
	}
	if _, ok := request.PublicKey.(*ecdsa.PublicKey); !ok {
		return nil, fmt.Errorf("certificate request: want an ECDSA key, got %T: %w", request.PublicKey, cairn.ErrInvalid)
	}
	return request, nil
}

func newKey() (*ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("private key: %w", err)
	}
	return key, nil
}

func newSerial() (*big.Int, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("certificate serial: %w", err)
	}
	return serial, nil
}

// EncodeCertificate renders a certificate as PEM.
func EncodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: pemCertificate, Bytes: der})
}

func encodeKey(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("private key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: der}), nil
}

func parseNextCertificate(data []byte) (_ *x509.Certificate, rest []byte, _ error) {
	block, rest := pem.Decode(data)
	if block == nil || block.Type != pemCertificate {
		return nil, nil, fmt.Errorf("no PEM certificate: %w", cairn.ErrCorrupt)
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", err, cairn.ErrCorrupt)
	}
	return certificate, rest, nil
}

func parseKey(data []byte) (*ecdsa.PrivateKey, error) {
	key, _, err := parseNextKey(data)
	return key, err
}

func parseNextKey(data []byte) (_ *ecdsa.PrivateKey, rest []byte, _ error) {
	block, rest := pem.Decode(data)
	if block == nil || block.Type != pemKey {
		return nil, nil, fmt.Errorf("no PEM private key: %w", cairn.ErrCorrupt)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, nil, fmt.Errorf("private key: %w: %w", err, cairn.ErrCorrupt)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok {
		return nil, nil, fmt.Errorf("private key: want ECDSA, got %T: %w", parsed, cairn.ErrCorrupt)
	}
	return key, rest, nil
}
