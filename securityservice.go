package cairn

// SecurityService is a directory that authenticates the users of a share network, or supplies
// their IDs.
type SecurityService struct {
	ID      SecurityServiceID
	Project ProjectID
	Details
	Kind SecurityServiceKind
	Directory
	// SealedPassword is the password of User, encrypted with the cluster's key.
	SealedPassword []byte
}

// Ref returns a reference to the service.
func (s *SecurityService) Ref() Ref {
	return Ref{Kind: KindSecurityService, ID: string(s.ID), Name: s.Name}
}

// SecurityServiceKind is the protocol of a security service. The names are Manila's.
type SecurityServiceKind string

// The kinds of security service.
const (
	SecurityActiveDirectory SecurityServiceKind = "active_directory"
	SecurityKerberos        SecurityServiceKind = "kerberos"
	SecurityLDAP            SecurityServiceKind = "ldap"
)

// Directory specifies how a share server reaches a security service.
type Directory struct {
	// Domain is the DNS name of the domain. Its upper-case form is the Kerberos realm.
	Domain string
	// Servers lists domain controllers, KDCs or LDAP servers. If it is empty, DNS supplies them.
	Servers []string
	DNS     []string // IP addresses of name servers
	// User is the account that joins the domain, the kadmin principal, or the LDAP bind DN.
	User string
	// OU is the container of the machine account, or the LDAP search base.
	OU string
	// NFSSecurity lists the flavours that NFS clients may use: sys, krb5, krb5i and krb5p. If it is
	// empty, a Kerberos service allows the last three, and any other service only sys.
	NFSSecurity []string
}
