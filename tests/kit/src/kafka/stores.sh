# shellcheck shell=bash
# Makes an authority, the certificate of a broker, and that of a client in each kind of store.
set -euo pipefail
request=(openssl req -x509 -newkey rsa:2048 -nodes -days 30)
keytool=(keytool -J-XX:TieredStopAtLevel=1 -noprompt)
"${request[@]}" -subj /CN=authority -keyout ca.key -out ca.pem
for name in broker client; do
    "${request[@]}" -subj "/CN=$name" -keyout $name.key -out $name.crt -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
    openssl pkcs12 -export -inkey $name.key -in $name.crt -certfile ca.pem -passout pass:secret -out $name.p12
done
openssl pkcs8 -topk8 -in client.key -passout pass:secret | cat - client.crt >client.pem
"${keytool[@]}" -importkeystore -srckeystore client.p12 -srcstorepass secret -destkeystore client.jks -deststoretype JKS -deststorepass secret
"${keytool[@]}" -importcert -file ca.pem -keystore ca.jks -storetype JKS -storepass secret
"${keytool[@]}" -importcert -file ca.pem -keystore ca.p12 -storetype PKCS12 -storepass secret
