#!/bin/sh
# Makes the stores that the keystore tests read. Needs OpenSSL 3 and Java 17. The keys protect nothing.
set -e
cd "$(dirname "$0")"
rm -f ./*.p12 ./*.jks ./*.jceks ./*.pem
key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=test-ca -days 36500
openssl req -x509 $key -keyout leaf.key -out leaf.pem -subj /CN=localhost -days 36500 -CA ca.pem -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost

export='openssl pkcs12 -export -passout pass:secret'
identity='-inkey leaf.key -in leaf.pem -certfile ca.pem -name leaf'
$export $identity -out openssl-aes.p12
$export $identity -legacy -out openssl-rc2.p12
$export $identity -legacy -descert -out openssl-3des.p12
$export $identity -legacy -certpbe PBE-SHA1-RC4-128 -out openssl-rc4.p12
$export $identity -certpbe des-ede3-cbc -out openssl-pbes2-3des-certificates.p12
$export $identity -keypbe des-ede3-cbc -out openssl-pbes2-3des-key.p12
$export $identity -certpbe NONE -out openssl-plain-certificates.p12
$export -nokeys -in ca.pem -legacy -out openssl-rc2-trust.p12

convert='-importkeystore -srckeystore openssl-aes.p12 -srcstorepass secret -deststorepass secret'
trust='-importcert -noprompt -file ca.pem -storepass secret'
keytool $convert -destkeystore keytool-aes.p12
keytool -J-Dkeystore.pkcs12.legacy $convert -destkeystore keytool-legacy.p12
keytool $convert -deststoretype JKS -destkeystore keytool.jks
keytool $convert -deststoretype JCEKS -destkeystore keytool.jceks
keytool $trust -keystore keytool-aes-trust.p12
keytool -J-Dkeystore.pkcs12.legacy $trust -keystore keytool-legacy-trust.p12

# An EC key that Java generates is stored without its public key.
generate='-genkeypair -alias leaf -dname CN=localhost -validity 36500 -storepass secret -keypass secret'
for bits in 256 384; do
    keytool $generate -keyalg EC -groupname secp${bits}r1 -keystore keytool-p$bits.p12
    keytool $generate -keyalg EC -groupname secp${bits}r1 -storetype JKS -keystore keytool-p$bits.jks
done
keytool $generate -keyalg EC -groupname secp521r1 -keystore keytool-p521.p12
keytool $generate -keyalg RSA -keysize 1024 -keystore keytool-rsa1024.p12

# Only Java's API gives a key another password than its PKCS#12 store.
jshell -s - <<'JAVA'
import java.security.KeyStore;
var password = "secret".toCharArray();
var store = KeyStore.getInstance(new File("keytool-aes.p12"), password);
store.setKeyEntry("leaf", store.getKey("leaf", password), "other".toCharArray(), store.getCertificateChain("leaf"));
try (var out = new FileOutputStream("java-key-password.p12")) { store.store(out, password); }
JAVA
rm ca.key leaf.key
