package directory

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

const (
	maxServers     = 16
	maxNameServers = 3 // the C library ignores further ones
	maxField       = 1024
	maxPassword    = 254 // net(8) reads no more
)

var (
	hostPattern      = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,62}(\.[a-z0-9][a-z0-9-]{0,62})*$`)
	principalPattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_./@-]*$`)
	// dnPattern also keeps nslcd from reading the first word of a search base as a keyword.
	dnPattern = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*=`)
)

// services holds validated services, whose fields are safe in configuration files and arguments.
type services struct {
	domain, kerberos, ldap *Service // nil if not attached
	flavours               []string // of NFS; empty for AUTH_SYS alone
}

func (w services) all() []*Service {
	return slices.DeleteFunc([]*Service{w.domain, w.kerberos, w.ldap}, func(s *Service) bool { return s == nil })
}

func (w services) isEmpty() bool { return len(w.all()) == 0 }

func (w services) usesDomainForNFS() bool { return w.kerberos == nil && usesKerberos(w.flavours) }

// nfsRealm returns the service that authenticates NFS clients, or nil.
func (w services) nfsRealm() *Service {
	if w.usesDomainForNFS() {
		return w.domain
	}
	return w.kerberos
}

// smbKey changes whenever smbd needs a restart.
func (w services) smbKey() string {
	if w.domain == nil {
		return ""
	}
	return fmt.Sprint(w.domain.Domain, w.domain.Servers)
}

// nfsKey changes whenever Ganesha needs a restart, which also clears its cache of user IDs.
func (w services) nfsKey() (key string) {
	if s := w.nfsRealm(); s != nil {
		key = fmt.Sprintln(s.Kind, s.Domain, w.flavours)
	}
	if w.ldap != nil {
		key += fmt.Sprintln(w.ldap.Domain, w.ldap.Servers, w.ldap.OU)
	}
	return key
}

// nameServers returns the name servers of all services.
func (w services) nameServers() (list []string) {
	for _, s := range w.all() {
		for _, address := range s.DNS {
			if !slices.Contains(list, address) && len(list) < maxNameServers {
				list = append(list, address)
			}
		}
	}
	return list
}

func usesKerberos(flavours []string) bool {
	return slices.ContainsFunc(flavours, func(flavour string) bool { return flavour != "sys" })
}

// parseServices validates and normalizes the services of an untrusted user.
func parseServices(list []Service) (services, error) {
	var w services
	slots := map[cairn.SecurityServiceKind]**Service{cairn.SecurityActiveDirectory: &w.domain, cairn.SecurityKerberos: &w.kerberos, cairn.SecurityLDAP: &w.ldap}
	for _, s := range list {
		slot := slots[s.Kind]
		if slot == nil || *slot != nil {
			return services{}, failf(cairn.ErrInvalid, "security service %q: want at most one each of active_directory, kerberos and ldap", s.Kind)
		}
		if err := s.normalize(); err != nil {
			return services{}, fmt.Errorf("%s service: %w", s.Kind, err)
		}
		*slot = &s
	}
	for _, s := range w.all() {
		switch {
		case s != w.kerberos && !usesKerberos(s.NFSSecurity):
		case w.flavours != nil && !slices.Equal(w.flavours, s.NFSSecurity):
			return services{}, failf(cairn.ErrInvalid, "NFS security: the services list different flavours; set them on one service")
		default:
			w.flavours = s.NFSSecurity
		}
		if len(w.nameServers()) == 0 && s.needsDNS() {
			return services{}, fmt.Errorf("%s service: %w", s.Kind, missing("DNS server"))
		}
	}
	switch {
	case w.usesDomainForNFS() && w.domain == nil:
		return services{}, failf(cairn.ErrInvalid, "NFS security: %s needs a Kerberos or Active Directory service", strings.Join(w.flavours, ", "))
	case w.kerberos != nil && w.domain != nil && usesKerberos(w.domain.NFSSecurity):
		return services{}, failf(cairn.ErrInvalid, "NFS security: NFS can use the Kerberos service or Active Directory, but not both")
	}
	return w, nil
}

func missing(field string) error { return failf(cairn.ErrInvalid, "the %s is missing", field) }

// Validate returns an error if a field of the service is invalid.
func (s Service) Validate() error { return s.normalize() }

// normalize validates the service, and replaces its slices with normalized copies.
func (s *Service) normalize() error {
	s.Domain = strings.ToLower(strings.TrimSuffix(s.Domain, "."))
	switch {
	case s.Domain == "" && s.Kind != cairn.SecurityLDAP:
		return missing("domain")
	case s.Domain == "" && len(s.Servers) == 0:
		return missing("server")
	case s.Domain == "" && s.OU == "":
		return missing("search base (OU) or domain")
	case s.Domain != "" && !isHostName(s.Domain):
		return failf(cairn.ErrInvalid, "domain %.80q: want a DNS name", s.Domain)
	case len(s.Servers) > maxServers:
		return failf(cairn.ErrInvalid, "servers: want at most %d", maxServers)
	}
	if err := joinErrors(s.normalizeAddresses(), s.normalizeFlavours(), s.checkAccount()); err != nil {
		return err
	}
	if s.Kind == cairn.SecurityLDAP && s.OU == "" {
		s.OU = "dc=" + strings.ReplaceAll(s.Domain, ".", ",dc=")
	}
	return nil
}

func (s *Service) normalizeAddresses() error {
	s.Servers, s.DNS = slices.Clone(s.Servers), slices.Clone(s.DNS)
	for _, address := range s.DNS {
		if !isAddress(address) {
			return failf(cairn.ErrInvalid, "DNS server %.80q: want an IP address", address)
		}
	}
	useAsDNS := s.Kind == cairn.SecurityActiveDirectory && len(s.DNS) == 0
	for i, text := range s.Servers {
		e, ok := s.parseEndpoint(strings.ToLower(text))
		if !ok {
			return failf(cairn.ErrInvalid, "server %.80q: want a host name or an IP address", text)
		}
		s.Servers[i] = s.formatEndpoint(e)
		if useAsDNS && isAddress(e.host) { // Domain controllers are normally name servers too.
			s.DNS = append(s.DNS, e.host)
		}
	}
	return nil
}

func (s *Service) normalizeFlavours() error {
	if s.Kind == cairn.SecurityKerberos && len(s.NFSSecurity) == 0 {
		s.NFSSecurity = []string{"krb5", "krb5i", "krb5p"}
	}
	s.NFSSecurity = slices.Compact(slices.Sorted(slices.Values(s.NFSSecurity)))
	for _, flavour := range s.NFSSecurity {
		if !slices.Contains([]string{"sys", "krb5", "krb5i", "krb5p"}, flavour) {
			return failf(cairn.ErrInvalid, "NFS security %.80q: want sys, krb5, krb5i or krb5p", flavour)
		}
	}
	return nil
}

// checkAccount validates the user, the password and the OU. A server that has joined needs none of
// them, so requireLogin checks their presence later.
func (s *Service) checkAccount() error {
	isLDAP := s.Kind == cairn.SecurityLDAP
	switch {
	case !isPlainText(s.User, maxField) || !isPlainText(s.OU, maxField):
		return failf(cairn.ErrInvalid, "user and OU: want at most %d bytes without control characters and outer spaces", maxField)
	case len(s.Password) > maxPassword || strings.ContainsFunc(s.Password, unicode.IsControl):
		return failf(cairn.ErrInvalid, "password: want at most %d bytes without control characters", maxPassword)
	case isLDAP && !isPlainText(s.Password, maxPassword):
		return failf(cairn.ErrInvalid, "password: want UTF-8 without outer spaces")
	case isLDAP && s.OU != "" && !dnPattern.MatchString(s.OU):
		return failf(cairn.ErrInvalid, "search base (OU) %.80q: want a distinguished name such as dc=example,dc=com", s.OU)
	case isLDAP && (s.User != "" || s.Password != ""):
		return s.requireLogin()
	case s.Kind == cairn.SecurityKerberos && s.User != "" && !principalPattern.MatchString(s.User):
		return failf(cairn.ErrInvalid, "user %.80q: want a principal such as cairn/admin", s.User)
	case s.Kind == cairn.SecurityActiveDirectory && strings.Contains(s.User, "%"):
		// Samba reads the rest as the password.
		return failf(cairn.ErrInvalid, "user: must not contain %%")
	}
	return nil
}

func (s *Service) requireLogin() error {
	switch {
	case s.User == "":
		return missing("user")
	case s.Password == "":
		return missing("password")
	}
	return nil
}

func (s *Service) needsDNS() bool {
	return s.Kind == cairn.SecurityActiveDirectory || len(s.Servers) == 0 || slices.ContainsFunc(s.endpoints(), func(e endpoint) bool { return !isAddress(e.host) })
}

func (s *Service) realm() string { return strings.ToUpper(s.Domain) }

// describe prefixes a non-nil error with the service.
func (s *Service) describe(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", strings.TrimSpace(string(s.Kind)+" service "+s.Domain), err)
}

// endpoint is one server of a service.
type endpoint struct {
	host, port string
	tls        bool // LDAP over TLS
}

func (e endpoint) address() string { return net.JoinHostPort(e.host, e.port) }

// parseEndpoint parses a host. Kerberos also allows host:port, and LDAP also a URL.
func (s *Service) parseEndpoint(text string) (e endpoint, ok bool) {
	e.port = "389"
	switch s.Kind {
	case cairn.SecurityKerberos:
		e.port = "88"
	case cairn.SecurityLDAP:
		if text, e.tls = strings.CutPrefix(strings.TrimSuffix(text, "/"), "ldaps://"); e.tls {
			e.port = "636"
		} else {
			text = strings.TrimPrefix(text, "ldap://")
		}
	}
	e.host = strings.TrimSuffix(strings.TrimPrefix(text, "["), "]")
	if host, port, err := net.SplitHostPort(text); err == nil && s.Kind != cairn.SecurityActiveDirectory {
		e.host, e.port = host, port
	}
	e.host = strings.TrimSuffix(e.host, ".")
	if isHostName(e.host) && !strings.Contains(e.host, ".") && s.Domain != "" {
		e.host += "." + s.Domain
	}
	port, err := strconv.ParseUint(e.port, 10, 16)
	return e, err == nil && port != 0 && (isAddress(e.host) || isHostName(e.host))
}

// formatEndpoint formats a server as the configuration file of the service's kind needs it.
func (s *Service) formatEndpoint(e endpoint) string {
	switch {
	case s.Kind == cairn.SecurityActiveDirectory:
		return e.host
	case s.Kind == cairn.SecurityKerberos:
		return e.address()
	case e.tls:
		return "ldaps://" + e.address()
	}
	return "ldap://" + e.address()
}

// endpoints returns the servers of a normalized service.
func (s *Service) endpoints() (list []endpoint) {
	for _, text := range s.Servers {
		e, _ := s.parseEndpoint(text)
		list = append(list, e)
	}
	return list
}

func isHostName(name string) bool { return len(name) <= 253 && hostPattern.MatchString(name) }

// isAddress reports whether text is an IP address without a zone, which may contain any character.
func isAddress(text string) bool {
	address, err := netip.ParseAddr(text)
	return err == nil && address.Zone() == ""
}

func isPlainText(text string, limit int) bool {
	return len(text) <= limit && utf8.ValidString(text) && text == strings.TrimSpace(text) && !strings.ContainsFunc(text, unicode.IsControl)
}
