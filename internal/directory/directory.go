// Package directory connects a share server to its security services: Active Directory, Kerberos
// and LDAP.
package directory

import "github.com/cairn-storage/cairn"

// Service is a security service with its password in clear text.
type Service struct {
	Kind cairn.SecurityServiceKind
	cairn.Directory
	Password string
}

// Config specifies the security services of one share server.
type Config struct {
	Services []Service
	// Identity is what an earlier Configure returned, perhaps on another node. It is nil at first.
	Identity []byte
}
