export default async function handle(request, response) {
  await response.revalidate(request.query.path);
  response.end();
}
