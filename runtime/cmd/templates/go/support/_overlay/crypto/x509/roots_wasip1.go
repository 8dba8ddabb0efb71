package x509

import "os"

// loadContainerRoots returns the CAs that the container's variables name, or else those that the build has embedded.
func loadContainerRoots() (*CertPool, error) {
	if os.Getenv("SSL_CERT_FILE") != "" || os.Getenv("SSL_CERT_DIR") != "" {
		return loadSystemRoots()
	}
	roots := NewCertPool()
	roots.AppendCertsFromPEM([]byte(embeddedRoots))
	return roots, nil
}
