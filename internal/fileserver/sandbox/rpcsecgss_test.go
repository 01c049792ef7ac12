package sandbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	krbclient "github.com/jcmturner/gokrb5/v8/client"
	krbconfig "github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/spnego"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
)

// The services of RPCSEC_GSS (RFC 2203).
const (
	krb5 = iota + 1
	krb5i
	krb5p
)

var errWrongSecurity = errors.New("NFS4ERR_WRONGSEC")

type xdr []byte

func (x xdr) words(words ...uint32) xdr {
	for _, word := range words {
		x = binary.BigEndian.AppendUint32(x, word)
	}
	return x
}

func (x xdr) opaque(data []byte) xdr {
	return append(append(x.words(uint32(len(data))), data...), make([]byte, -len(data)&3)...)
}

func (x *xdr) readWord() uint32 {
	word := binary.BigEndian.Uint32(*x)
	*x = (*x)[4:]
	return word
}

func (x *xdr) readOpaque() []byte {
	n := x.readWord()
	data := (*x)[:n]
	*x = (*x)[n+-n&3:]
	return data
}

// gssClient is the least of an NFSv4 client with Kerberos, for machines without the kernel's.
type gssClient struct {
	ticket []byte
	key    types.EncryptionKey
}

// logIn gets alice's ticket for the NFS service of a host.
func (c tenant) logIn(kdc *directorytest.Server, host string) (g gssClient) {
	c.Helper()
	config, err := krbconfig.Load(kdc.KerberosConfig())
	must(c, err)
	user := krbclient.NewWithPassword("alice", config.LibDefaults.DefaultRealm, directorytest.UserPassword, config, krbclient.DisablePAFXFAST(true))
	defer user.Destroy()
	must(c, c.run(func() error {
		ticket, key, err := user.GetServiceTicket("nfs/" + host)
		if err != nil {
			return err
		}
		token, err := spnego.NewKRB5TokenAPREQ(user, ticket, key, []int{gssapi.ContextFlagInteg, gssapi.ContextFlagConf}, nil)
		if err != nil {
			return err
		}
		g.key = key
		g.ticket, err = token.Marshal()
		return err
	}))
	return g
}

// mkdirWithKerberos creates a directory in an export as alice.
func (c tenant) mkdirWithKerberos(kdc *directorytest.Server, host string, service uint32, at cairn.ExportLocation, path string) error {
	c.Helper()
	const putRoot, lookUp, create, directory, initialize, data, wrongSecurity = 24, 15, 6, 2, 1, 0, 10016
	g := c.logIn(kdc, host)
	address, root, _ := strings.Cut(at.URL, ":/")
	conn, err := c.dial(address+":2049", patience)
	must(c, err)
	defer conn.Close()
	must(c, conn.SetDeadline(time.Now().Add(patience)))

	header := func(procedure, step, sequence uint32, handle []byte) xdr {
		return xdr{}.words(sequence+1, 0, 2, 100003, 4, procedure, 6).opaque(xdr{}.words(1, step, sequence, service).opaque(handle))
	}
	reply, err := callRPC(conn, header(0, initialize, 0, nil).words(0, 0).opaque(g.ticket))
	if err != nil {
		return fmt.Errorf("create context: %w", err)
	}
	request := header(1, data, 1, reply.readOpaque())
	if status := reply.readWord(); status != 0 {
		return fmt.Errorf("create context: GSS status %#x", status)
	}

	names := strings.Split(root+"/"+path, "/")
	args := xdr{}.words(0, 0, uint32(len(names)+1), putRoot)
	for _, name := range names[:len(names)-1] {
		args = args.words(lookUp).opaque([]byte(name))
	}
	args = args.words(create, directory).opaque([]byte(names[len(names)-1])).words(0, 0)
	request = request.words(6).opaque(c.sign(g, request))
	switch body := append(xdr{}.words(1), args...); service {
	case krb5:
		request = append(request, args...)
	case krb5i:
		request = request.opaque(body).opaque(c.sign(g, body))
	case krb5p:
		request = request.opaque(c.seal(g, body))
	}
	if reply, err = callRPC(conn, request); err != nil {
		return err
	}
	if service != krb5 {
		if reply = reply.readOpaque(); service == krb5p {
			reply, err = crypto.DecryptMessage(reply[16:], g.key, keyusage.GSSAPI_ACCEPTOR_SEAL)
			must(c, err)
		}
		reply.readWord() // the sequence number
	}
	if status := reply.readWord(); status == wrongSecurity {
		return errWrongSecurity
	} else if status != 0 {
		return fmt.Errorf("NFS status %d", status)
	}
	return nil
}

func (c tenant) sign(g gssClient, data []byte) []byte {
	token, err := gssapi.NewInitiatorMICToken(data, g.key)
	must(c, err)
	signature, err := token.Marshal()
	must(c, err)
	return signature
}

// seal returns an encrypted wrap token (RFC 4121 4.2.6.2).
func (c tenant) seal(g gssClient, data []byte) []byte {
	header := xdr{}.words(0x050402ff, 0, 0, 0)
	sealed, err := crypto.GetEncryptedData(append(data, header...), g.key, keyusage.GSSAPI_INITIATOR_SEAL, 0)
	must(c, err)
	return append(header, sealed.Cipher...)
}

// callRPC returns the results of an accepted call.
func callRPC(conn net.Conn, request xdr) (xdr, error) {
	const lastFragment = 1 << 31
	if _, err := conn.Write(append(xdr{}.words(lastFragment|uint32(len(request))), request...)); err != nil {
		return nil, err
	}
	head := make(xdr, 4)
	if _, err := io.ReadFull(conn, head); err != nil {
		return nil, err
	}
	reply := make(xdr, head.readWord()&^lastFragment)
	if _, err := io.ReadFull(conn, reply); err != nil {
		return nil, err
	}
	if reply = reply[8:]; reply.readWord() != 0 {
		return nil, fmt.Errorf("call was denied: %x", []byte(reply))
	}
	reply.readWord()
	reply.readOpaque() // the verifier
	if status := reply.readWord(); status != 0 {
		return nil, fmt.Errorf("RPC status %d", status)
	}
	return reply, nil
}
